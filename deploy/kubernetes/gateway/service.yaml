# Plain HTTP. Put a TLS proxy in front of it that does not buffer responses, waits as long as a
# call may take, and closes idle connections within 75 seconds.
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec:
  selector: {app: tallystick-gateway}
  ports: [{name: http, port: 8080}]
---
# The admin API. Do not publish it.
apiVersion: v1
kind: Service
metadata: {name: gateway-admin}
spec:
  selector: {app: tallystick-gateway}
  ports: [{name: admin, port: 8081}]
