{{/* The labels by which the members find each other. The ConfigMaps that have them are the DCS. */}}
{{- define "tamada.memberLabels" -}}
application: tamada
cluster-name: {{ .Release.Name | quote }}
{{- end }}

{{- define "tamada.labels" -}}
app.kubernetes.io/name: tamada
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tamada.config" -}}
{{- $fixed := dict "scope" .Release.Name "kubernetes" (dict "namespace" .Release.Namespace "labels" (dict "application" "tamada")) }}
{{- mergeOverwrite (deepCopy .Values.config) $fixed | toYaml }}
{{- end }}
