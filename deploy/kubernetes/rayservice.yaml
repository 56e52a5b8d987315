# The service and its cluster in one: Ray Serve on the head runs what service.yaml runs in a pod of its own, starts it again
# when it dies, and KubeRay keeps the Service clipmill-serve-svc on port 8000 pointed at it. Instead of raycluster.yaml and
# service.yaml; the volume claim is the same. Needs KubeRay 1.6 or newer.
# Before: the secrets ray-token, clipmill-tokens and (for S3) clipmill-storage, as in those two files.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: clipmill-data, namespace: clipmill }
spec:
  accessModes: [ReadWriteMany]
  resources: { requests: { storage: 1Ti } }
---
# The pods mount no /dev/shm: KubeRay adds one as large as their memory. Below 10 GB, Ray's object store would go to disk.
apiVersion: ray.io/v1
kind: RayService
metadata: { name: clipmill, namespace: clipmill }
spec:
  upgradeStrategy: { type: None } # a second cluster beside the first would start every job a second time
  serveConfigV2: |
    proxy_location: HeadOnly
    http_options: { host: 0.0.0.0, port: 8000 }
    applications:
      - name: clipmill
        route_prefix: /
        import_path: pipelines.service.on_ray_serve:build
        args:
          datasets: /data/datasets
          inputs: [/data/films]
          tokens: /tokens/tokens.json
          running: 2
  rayClusterConfig:
    rayVersion: "2.61.0"
    authOptions: { mode: token, secretName: ray-token }
    enableInTreeAutoscaling: true
    autoscalerOptions:
      idleTimeoutSeconds: 300
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      resources:
        requests: { cpu: 200m, memory: 512Mi }
        limits: { cpu: 500m, memory: 512Mi }
    headGroupSpec:
      rayStartParams:
        dashboard-host: 0.0.0.0
        num-cpus: "2"
        metrics-export-port: "8090"
        # What the workers below may come to: jobs are planned for it, not for what is there when they start.
        # The CPUs of GPU pods do not count, or a job without models would start those pods too.
        resources: '"{\"clipmill_most_cpus\": 802, \"clipmill_most_gpus\": 8}"'
      template:
        metadata:
          # KubeRay's stable head Service selects by its own app.kubernetes.io/name, so that label is left to it.
          labels: { app.kubernetes.io/component: serve }
        spec:
          automountServiceAccountToken: true
          securityContext: { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: { type: RuntimeDefault } }
          containers:
            - name: ray-head
              image: clipmill:cpu
              env:
                - { name: RAY_AUTH_MODE, value: token }
                - name: RAY_AUTH_TOKEN
                  valueFrom: { secretKeyRef: { name: ray-token, key: auth_token } }
                - { name: HF_HOME, value: /data/cache/huggingface }
                - { name: CLIPMILL_WEIGHTS, value: /data/cache/weights }
              envFrom: [{ secretRef: { name: clipmill-storage, optional: true } }]
              ports:
                - { name: gcs-server, containerPort: 6379 }
                - { name: dashboard, containerPort: 8265 }
                - { name: metrics, containerPort: 8090 }
                - { name: serve, containerPort: 8000 }
              resources:
                requests: { cpu: "4", memory: 16Gi }
                limits: { cpu: "4", memory: 16Gi }
              startupProbe: { exec: { command: [ray, health-check] }, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60 }
              livenessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6 }
              readinessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 10, timeoutSeconds: 15, failureThreshold: 6 }
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              volumeMounts:
                - { name: data, mountPath: /data }
                - { name: tokens, mountPath: /tokens, readOnly: true }
                - { name: session, mountPath: /tmp/ray }
          volumes:
            - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
            - { name: tokens, secret: { secretName: clipmill-tokens, defaultMode: 0440 } }
            - { name: session, emptyDir: {} }
    # KubeRay makes every ready worker an endpoint of the Service, so workers are ready only if they have a Serve proxy. With
    # HeadOnly none has: they stay at READY 0/1, and run Ray's tasks all the same.
    workerGroupSpecs:
      - groupName: cpu # decoding, cuts, clips, motion
        replicas: 2
        minReplicas: 1
        maxReplicas: 50
        rayStartParams: { metrics-export-port: "8090" }
        template:
          metadata:
            labels: { app.kubernetes.io/name: clipmill-ray }
          spec:
            automountServiceAccountToken: false
            securityContext: { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: { type: RuntimeDefault } }
            containers:
              - name: ray-worker
                image: clipmill:cpu
                env:
                  - { name: RAY_AUTH_MODE, value: token }
                  - name: RAY_AUTH_TOKEN
                    valueFrom: { secretKeyRef: { name: ray-token, key: auth_token } }
                  - { name: HF_HOME, value: /data/cache/huggingface }
                  - { name: CLIPMILL_WEIGHTS, value: /data/cache/weights }
                envFrom: [{ secretRef: { name: clipmill-storage, optional: true } }]
                ports: [{ name: metrics, containerPort: 8090 }]
                resources:
                  requests: { cpu: "16", memory: 64Gi }
                  limits: { cpu: "16", memory: 64Gi }
                startupProbe: { exec: { command: [ray, health-check] }, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60 }
                livenessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6 }
                readinessProbe: { httpGet: { path: /-/healthz, port: 8000 }, periodSeconds: 60, failureThreshold: 1 }
                securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
                volumeMounts:
                  - { name: data, mountPath: /data }
                  - { name: session, mountPath: /tmp/ray }
            volumes:
              - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
              - { name: session, emptyDir: {} }
      - groupName: gpu # models with num_gpus; the CPUs beside them decode
        replicas: 0
        minReplicas: 0
        maxReplicas: 8
        rayStartParams: { metrics-export-port: "8090" }
        template:
          metadata:
            labels: { app.kubernetes.io/name: clipmill-ray }
          spec:
            automountServiceAccountToken: false
            securityContext: { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: { type: RuntimeDefault } }
            containers:
              - name: ray-worker
                image: clipmill:gpu
                env:
                  - { name: RAY_AUTH_MODE, value: token }
                  - name: RAY_AUTH_TOKEN
                    valueFrom: { secretKeyRef: { name: ray-token, key: auth_token } }
                  - { name: HF_HOME, value: /data/cache/huggingface }
                  - { name: CLIPMILL_WEIGHTS, value: /data/cache/weights }
                envFrom: [{ secretRef: { name: clipmill-storage, optional: true } }]
                ports: [{ name: metrics, containerPort: 8090 }]
                resources:
                  requests: { cpu: "12", memory: 96Gi, nvidia.com/gpu: "1" }
                  limits: { cpu: "12", memory: 96Gi, nvidia.com/gpu: "1" }
                startupProbe: { exec: { command: [ray, health-check] }, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60 }
                livenessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6 }
                readinessProbe: { httpGet: { path: /-/healthz, port: 8000 }, periodSeconds: 60, failureThreshold: 1 }
                securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
                volumeMounts:
                  - { name: data, mountPath: /data }
                  - { name: session, mountPath: /tmp/ray }
            volumes:
              - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
              - { name: session, emptyDir: {} }
            tolerations: [{ key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }]
---
# What namespace.yaml does for the pods of service.yaml: the ingress controller reaches the service, nobody else.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: ray-serve, namespace: clipmill }
spec:
  podSelector: { matchLabels: { ray.io/is-ray-node: "yes", app.kubernetes.io/component: serve } }
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: ingress-nginx } }
      ports: [{ port: 8000, protocol: TCP }]
    - from: # KubeRay's operator asks whether the service answers; Helm installs it into any namespace
        - namespaceSelector: {}
          podSelector: { matchLabels: { app.kubernetes.io/component: kuberay-operator } }
      ports: [{ port: 8000, protocol: TCP }, { port: 8265, protocol: TCP }]
