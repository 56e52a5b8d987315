# A Ray cluster that grows and shrinks, for the service (service.yaml) and `clipmill submit --ray`. Needs KubeRay 1.6 or newer.
# Before: kubectl -n clipmill create secret generic ray-token --from-literal=auth_token=$(openssl rand -hex 32)
#         kubectl -n clipmill create secret generic clipmill-storage --from-literal=AWS_ACCESS_KEY_ID=... (if you use S3)
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: clipmill-data, namespace: clipmill }
spec:
  accessModes: [ReadWriteMany]
  resources: { requests: { storage: 1Ti } }
---
# The pods mount no /dev/shm: KubeRay adds one as large as their memory. Below 10 GB, Ray's object store would go to disk.
apiVersion: ray.io/v1
kind: RayCluster
metadata: { name: clipmill, namespace: clipmill }
spec:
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
        labels: { app.kubernetes.io/name: clipmill-ray }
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
            resources:
              requests: { cpu: "4", memory: 16Gi }
              limits: { cpu: "4", memory: 16Gi }
            startupProbe: { exec: { command: [ray, health-check] }, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60 }
            livenessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6 }
            readinessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 10, timeoutSeconds: 15, failureThreshold: 6 }
            securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
            volumeMounts:
              - { name: data, mountPath: /data }
              - { name: session, mountPath: /tmp/ray }
        volumes:
          - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
          - { name: session, emptyDir: {} }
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
              readinessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 10, timeoutSeconds: 15, failureThreshold: 6 }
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
              readinessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 10, timeoutSeconds: 15, failureThreshold: 6 }
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              volumeMounts:
                - { name: data, mountPath: /data }
                - { name: session, mountPath: /tmp/ray }
          volumes:
            - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
            - { name: session, emptyDir: {} }
          tolerations: [{ key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }]
    # Whole nodes for `clipmill train --ray`: the ranks of one pod talk over NVLink, and pods over InfiniBand or RoCE.
    # To use it, raise maxReplicas, add 8 to clipmill_most_gpus for each, and name the resource of your RDMA device plugin.
    - groupName: train
      replicas: 0
      minReplicas: 0
      maxReplicas: 0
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
                - { name: TORCHINDUCTOR_CACHE_DIR, value: /data/cache/inductor } # a new pod need not compile again
              envFrom: [{ secretRef: { name: clipmill-storage, optional: true } }]
              ports: [{ name: metrics, containerPort: 8090 }]
              resources:
                requests: { cpu: "96", memory: 768Gi, nvidia.com/gpu: "8", rdma/rdma_shared_device_a: "1" }
                limits: { cpu: "96", memory: 768Gi, nvidia.com/gpu: "8", rdma/rdma_shared_device_a: "1" }
              startupProbe: { exec: { command: [ray, health-check] }, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60 }
              livenessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6 }
              readinessProbe: { exec: { command: [ray, health-check] }, periodSeconds: 10, timeoutSeconds: 15, failureThreshold: 6 }
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              volumeMounts:
                - { name: data, mountPath: /data }
                - { name: session, mountPath: /tmp/ray }
          volumes:
            - { name: data, persistentVolumeClaim: { claimName: clipmill-data } }
            - { name: session, emptyDir: {} }
          tolerations: [{ key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }]
