{{- $name := include "quicraft.name" . }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{- toYaml .Values.podMonitor.labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      app: {{ $name }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .Values.podMonitor.interval }}
      relabelings:
        # The default is the pod's address, which changes whenever the pod is recreated.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml .Values.prometheusRule.labels | nindent 4 }}
spec:
  {{- $rules := (.Files.Get "alerts.yml" | fromYaml).groups }}
  groups: {{- required "the chart's alerts.yml must link to examples/monitoring/alerts.yml" $rules | toYaml | nindent 4 }}
{{- end }}
