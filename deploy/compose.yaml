# One machine: Ray, the service, Prometheus and Grafana.
#
#   docker build -f deploy/Dockerfile -t clipmill:cpu .
#   mkdir -p deploy/secrets; for s in ray-token grafana-password; do openssl rand -hex 32 > deploy/secrets/$s; done
#   docker compose -f deploy/compose.yaml run --rm --no-deps serve token make me --role admin   # prints your token, once
#   FILMS=/path/to/films docker compose -f deploy/compose.yaml up -d
#
# Then http://127.0.0.1:8080 (log in with the token) and http://127.0.0.1:3000 (Grafana: admin, the password in deploy/secrets).
# For GPUs, add compose.gpu.yaml.
name: clipmill

x-clipmill: &clipmill
  image: ${CLIPMILL_IMAGE:-clipmill:cpu}
  restart: unless-stopped
  environment: &environment
    RAY_AUTH_MODE: token
    RAY_AUTH_TOKEN_PATH: /run/secrets/ray-token
    CLIPMILL_TOKENS: /tokens/tokens.json
  secrets: [ray-token]
  volumes:
    - ${FILMS:-./films}:/films:ro
    - data:/data
    - tokens:/tokens
    - ray:/tmp/ray
    - weights:/home/clipmill/.cache
  security_opt: ["no-new-privileges:true"]
  cap_drop: [ALL]

services:
  ray:
    <<: *clipmill
    entrypoint: [ray, start, --head, --block, --disable-usage-stats, --dashboard-host=0.0.0.0, --metrics-export-port=8090]
    shm_size: ${SHM:-11gb} # below 10 GB, Ray's object store goes to disk
    networks: [inside, outside]
    healthcheck:
      test: [CMD, ray, health-check]
      interval: 10s
      timeout: 10s
      retries: 12

  serve:
    <<: *clipmill
    command: [serve, /data, --input, /films, --host, 0.0.0.0, --address, "http://ray:8265", --installed]
    depends_on:
      ray: { condition: service_healthy }
    networks: [inside, outside]
    ports: ["127.0.0.1:8080:8080"]
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - import urllib.request as u; u.urlopen("http://127.0.0.1:8080/api/health", timeout=5)
      interval: 10s
      timeout: 10s
      retries: 12

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ray:/tmp/ray:ro
      - prometheus:/prometheus
    networks: [inside, outside] # Ray's nodes are listed by their address in either

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana-password
      GF_AUTH_ANONYMOUS_ENABLED: "false"
    secrets: [grafana-password]
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/clipmill.json:/var/lib/grafana/dashboards/clipmill.json:ro
    depends_on: [prometheus]
    networks: [inside, outside]
    ports: ["127.0.0.1:3000:3000"]

networks:
  inside: { internal: true }
  outside: {}

volumes:
  data: {}
  tokens: {}
  ray: {}
  weights: {}
  prometheus: {}

secrets:
  ray-token: { file: ./secrets/ray-token }
  grafana-password: { file: ./secrets/grafana-password }
