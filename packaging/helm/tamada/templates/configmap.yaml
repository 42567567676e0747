{{- /* Not named RELEASE-config: that ConfigMap holds the cluster's dynamic configuration. */}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-tamada
  labels: {{- include "tamada.labels" . | nindent 4 }}
data:
  tamada.yml: |
    {{- include "tamada.config" . | nindent 4 }}
