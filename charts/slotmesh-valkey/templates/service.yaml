apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
spec:
  clusterIP: None
  selector: {app: {{ quote .Release.Name }}}
  ports:
    - {name: valkey, port: 6379}
