# Clipmill for machines without a GPU: one image for Ray's nodes, the service and every command.
#
#   docker build -f deploy/Dockerfile -t clipmill:cpu .
#   docker run --rm -v "$PWD:/work" clipmill:cpu curate videos -o clips
FROM python:3.14-slim-bookworm

ARG FIND_LINKS=""
ARG UV_EXTRA_INDEX_URL=""
ARG TORCH_BACKEND=""

COPY . /src
RUN UV_NO_CACHE=1 /src/deploy/install.sh /opt/clipmill cpu

# A new volume takes its owner from the folder that it covers: those of compose.yaml.
RUN useradd --create-home --uid 1000 clipmill \
    && mkdir /work /data /tokens /tmp/ray /home/clipmill/.cache \
    && chown clipmill /work /data /tokens /tmp/ray /home/clipmill/.cache
USER 1000
WORKDIR /work
ENV PATH=/opt/clipmill/bin:$PATH \
    RAY_USAGE_STATS_ENABLED=0 \
    RAY_AUTH_MODE=token \
    PYTHONUNBUFFERED=1
EXPOSE 8080
ENTRYPOINT ["clipmill"]
CMD ["--help"]
