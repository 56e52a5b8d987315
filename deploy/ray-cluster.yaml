# A Ray cluster on machines that you have, for Ray's own launcher:
#
#   ray up deploy/ray-cluster.yaml && ray attach deploy/ray-cluster.yaml -p 8265
#   clipmill submit job.yaml --ray
#
# Every machine needs: ssh for `ssh_user`, /opt/clipmill from `deploy/install.sh /opt/clipmill`, the same shared folder for
# inputs and datasets (or object storage), and ~/.ray/auth_token (0600), the same file everywhere.
# A firewall must allow 6379 and 10002-19999 between the machines, and for training also 32768-60999.
cluster_name: clipmill
provider:
  type: local
  head_ip: 192.0.2.10
  worker_ips: [192.0.2.11, 192.0.2.12]
auth:
  ssh_user: clipmill
min_workers: 2
max_workers: 2
upscaling_speed: 1.0
idle_timeout_minutes: 15
file_mounts: {}
cluster_synced_files: []
file_mounts_sync_continuously: false
initialization_commands: []
setup_commands:
  - test -x /opt/clipmill/bin/ray
  - chmod 600 ~/.ray/auth_token
head_setup_commands: []
worker_setup_commands: []
head_start_ray_commands:
  - /opt/clipmill/bin/ray stop
  - >-
    ulimit -n 65536; RAY_AUTH_MODE=token PATH=/opt/clipmill/bin:$PATH
    ray start --head --port=6379 --dashboard-host=127.0.0.1 --metrics-export-port=8090 --disable-usage-stats
    --node-manager-port=19000 --object-manager-port=19001 --runtime-env-agent-port=19002
    --dashboard-agent-grpc-port=19003 --dashboard-agent-listen-port=19004 --max-worker-port=18999
    --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - /opt/clipmill/bin/ray stop
  - >-
    ulimit -n 65536; RAY_AUTH_MODE=token PATH=/opt/clipmill/bin:$PATH
    ray start --address=$RAY_HEAD_IP:6379 --metrics-export-port=8090 --disable-usage-stats
    --node-manager-port=19000 --object-manager-port=19001 --runtime-env-agent-port=19002
    --dashboard-agent-grpc-port=19003 --dashboard-agent-listen-port=19004 --max-worker-port=18999
