{{- range $role := list "primary" "replica" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "tamada.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "tamada.memberLabels" $ | nindent 4 }}
    role: {{ $role }}
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "tamada.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tamada.memberLabels" . | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
    - {name: restapi, port: 8008, targetPort: restapi}
