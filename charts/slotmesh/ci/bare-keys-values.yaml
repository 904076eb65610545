# Keys whose entries were all commented out.
watchNamespaces:
commonLabels:
commonAnnotations:
podLabels:
podAnnotations:
nodeSelector:
tolerations:
affinity:
resources:
extraArgs:
extraEnv:
extraObjects:
