#!/bin/sh
# A training run on Slurm, one task for each GPU, that survives failures, pre-emption and its time limit.
#
#   sbatch --nodes=4 deploy/slurm-train.sh run.yaml [--retries N]
#
# Slurm sends the tasks SIGUSR1 ten minutes before the limit, and SIGTERM on pre-emption. They save a checkpoint and exit
# with 143, and the job is queued again. Pre-emption leaves them the partition's GraceTime: it must cover one checkpoint.
# After a transient failure, the tasks start again in the same allocation. Slurm itself requeues a job that loses a node.
# There is no torchrun, which would kill them sooner. `clipmill` must be on the PATH, and `output` shared by all nodes.
# --mem=0 asks for all of a node's memory, since every rank builds the whole network there before it is sharded.
#SBATCH --job-name=clipmill-train
#SBATCH --ntasks-per-node=8
#SBATCH --gpus-per-node=8
#SBATCH --cpus-per-task=8
#SBATCH --mem=0
#SBATCH --time=24:00:00
#SBATCH --signal=USR1@600
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=clipmill-train-%j.log
set -eu

if [ $# -lt 1 ] || [ -z "${SLURM_JOB_ID:-}" ]; then
    echo "usage: sbatch --nodes=N slurm-train.sh RUN.yaml [OPTIONS]" >&2
    exit 2
fi

MASTER_ADDR=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
export MASTER_ADDR MASTER_PORT=$((20000 + SLURM_JOB_ID % 10000)) CLIPMILL_RUN_ID="slurm-$SLURM_JOB_ID"

# If this shell ended at SIGTERM, Slurm would take the job for finished, and kill the tasks while they save.
terminated=""
trap 'terminated=yes' TERM
# Slurm 22.05 does not pass --cpus-per-task on to srun, which then asks for one CPU for each rank.
export SRUN_CPUS_PER_TASK="${SLURM_CPUS_PER_TASK:-1}"

# The trainer counts its failures, and exits with 1 when a restart would be in vain. It cannot count those from before
# it has started, such as a crash at import.
quick_failures=0
while [ "$quick_failures" -lt 10 ]; do
    began=$(date +%s)
    status=0
    # --wait kills the ranks that hang after one has ended. --kill-on-bad-exit would also hide the exit codes of the others.
    srun --wait=20 sh -c 'RANK=$SLURM_PROCID WORLD_SIZE=$SLURM_NTASKS LOCAL_RANK=$SLURM_LOCALID \
        LOCAL_WORLD_SIZE=${SLURM_NTASKS_PER_NODE:-1} exec clipmill train "$@"' sh "$@" || status=$?

    # After SIGTERM, Slurm itself requeues a pre-empted job, and a cancelled one must stay cancelled.
    [ -z "$terminated" ] || break
    case "$status" in
        143 | 138) scontrol requeue "$SLURM_JOB_ID"; break ;;  # 138: SIGUSR1 came before the trainer could handle it
        75 | 129 | 1[3-9]?) ;;  # a transient failure, or a signal
        *) break ;;
    esac
    # The warning of the time limit comes only once, so new tasks would not get it.
    end=$(squeue --noheader --job "$SLURM_JOB_ID" --format %e) || end=""
    end=$(date -d "${end:-unknown}" +%s 2>/dev/null) || end=""
    if [ -n "$end" ] && [ $((end - $(date +%s))) -lt 660 ]; then
        scontrol requeue "$SLURM_JOB_ID"
        break
    fi
    if [ $(($(date +%s) - began)) -lt 300 ]; then quick_failures=$((quick_failures + 1)); else quick_failures=0; fi
done
exit "$status"
