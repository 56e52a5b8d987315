# Gives the Ray of compose.yaml this machine's GPUs. It needs the NVIDIA Container Toolkit.
#
#   docker build -f deploy/Dockerfile.gpu -t clipmill:gpu .
#
# Then follow compose.yaml, with `-f deploy/compose.yaml -f deploy/compose.gpu.yaml` in each command.
services:
  ray:
    image: ${CLIPMILL_IMAGE:-clipmill:gpu}
    environment:
      TORCHINDUCTOR_CACHE_DIR: /home/clipmill/.cache/inductor # on a volume, so a new container need not compile again
    deploy:
      resources:
        reservations:
          devices: [{ driver: nvidia, count: all, capabilities: [gpu] }]

  serve:
    image: ${CLIPMILL_IMAGE:-clipmill:gpu}
