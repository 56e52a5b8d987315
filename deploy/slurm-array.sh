#!/bin/sh
# One partition of a job for each task of a Slurm array. The tasks need no cluster and do not talk to each other.
#
#   id=$(sbatch --parsable --array=0-99 deploy/slurm-array.sh job.yaml /shared/run-1 100)
#   sbatch --dependency=afterany:$id --mem=64G --wrap "clipmill merge '/shared/run-1/part-*' -o /shared/run-1/all --shards"
#
# `merge` names the partitions that are missing or unfinished. Submit these again, e.g. with --array=3,17: they resume.
# Further arguments go to `clipmill curate`. It must be on the PATH, and `clipmill models pull` must have run.
#SBATCH --job-name=clipmill
#SBATCH --cpus-per-task=16
#SBATCH --mem=64G
#SBATCH --time=24:00:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=clipmill-%A_%a.log
set -eu

# TOTAL is an argument, since the size of the array is another when only some partitions run again.
if [ $# -lt 3 ] || [ -z "${SLURM_ARRAY_TASK_ID:-}" ]; then
    echo "usage: sbatch --array=0-99 slurm-array.sh SPEC|FOLDER OUT TOTAL [OPTION]..." >&2
    exit 2
fi
input=$1 output=$2 total=$3
shift 3

unset RAY_ADDRESS
exec clipmill curate "$input" -o "$output/part-$SLURM_ARRAY_TASK_ID" --partition "$SLURM_ARRAY_TASK_ID/$total" \
    --set "resources.cpus=${SLURM_CPUS_PER_TASK:-1}" "$@"
