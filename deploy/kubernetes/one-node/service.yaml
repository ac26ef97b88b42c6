# The node's public address. It leaves out the metrics port, which has no authentication.
apiVersion: v1
kind: Service
metadata: {name: node}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local # otherwise all clients share one host's limits
  selector: {app: tallystick-node}
  publishNotReadyAddresses: true # nodes must reach each other before they are ready
  ports:
    - {name: client, port: 7401}
    - {name: peer, port: 7501}
    - {name: direct, port: 7701}
