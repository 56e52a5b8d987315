#!/bin/sh
# Installs the system packages that the tests need (ffmpeg, a second decoder beside the project's own; Chromium, for the
# pages and for playing clips; Prometheus, for the dashboard of numbers; systemd, to check its units; ip and nft, for
# hosts and their firewalls; nginx, as a proxy), where it can: as root on a Debian or Ubuntu machine. Elsewhere it says
# what to install and goes on; the tests that need it say so too. With the argument `long`, it adds Slurm and faketime
# for `make test-long`.
set -eu
missing=""
command -v ffmpeg >/dev/null 2>&1 || missing="ffmpeg"
command -v chromium-headless-shell >/dev/null 2>&1 || command -v chromium >/dev/null 2>&1 ||
    missing="$missing chromium-headless-shell fonts-dejavu-core"
command -v prometheus >/dev/null 2>&1 || missing="$missing prometheus"
command -v systemd-analyze >/dev/null 2>&1 || missing="$missing systemd"
command -v nginx >/dev/null 2>&1 || [ -x /usr/sbin/nginx ] || missing="$missing nginx"
command -v ip >/dev/null 2>&1 || missing="$missing iproute2"
command -v nft >/dev/null 2>&1 || missing="$missing nftables"
[ "${1:-}" != long ] || command -v slurmctld >/dev/null 2>&1 || missing="$missing slurmctld slurmd slurm-client munge"
[ "${1:-}" != long ] || command -v faketime >/dev/null 2>&1 || missing="$missing faketime"
[ -z "$missing" ] && exit 0
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then
    echo "to run all tests, install: $missing (Debian: apt-get install)" >&2
    exit 0
fi
echo "installing $missing (once)"
export DEBIAN_FRONTEND=noninteractive
# shellcheck disable=SC2086
apt-get update -qq >/dev/null && apt-get install -y -qq --no-install-recommends $missing >/dev/null 2>&1 ||
    echo "could not install $missing: the tests that need them will fail until 'apt-get install' works" >&2
