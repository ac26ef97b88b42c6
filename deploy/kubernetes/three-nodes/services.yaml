# A Service keeps its address when its pod is replaced, so nobody waits for a DNS cache to expire.
# Nodes must reach each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: node-1}
spec:
  selector: {statefulset.kubernetes.io/pod-name: node-1}
  publishNotReadyAddresses: true
  ports:
    - {name: client, port: 7401}
    - {name: peer, port: 7501}
    - {name: metrics, port: 7601}
    - {name: direct, port: 7701}
---
apiVersion: v1
kind: Service
metadata: {name: node-2}
spec:
  selector: {statefulset.kubernetes.io/pod-name: node-2}
  publishNotReadyAddresses: true
  ports:
    - {name: client, port: 7401}
    - {name: peer, port: 7501}
    - {name: metrics, port: 7601}
    - {name: direct, port: 7701}
---
apiVersion: v1
kind: Service
metadata: {name: node-3}
spec:
  selector: {statefulset.kubernetes.io/pod-name: node-3}
  publishNotReadyAddresses: true
  ports:
    - {name: client, port: 7401}
    - {name: peer, port: 7501}
    - {name: metrics, port: 7601}
    - {name: direct, port: 7701}
