#!/usr/bin/env bash
# cores.sh [ROOT]: prints the number of cores that this process may use. A container often sees all
# cores of its host, but has the affinity or the quota for a few. Tests pass another ROOT than `/`.
set -euo pipefail
root=${1:-}

# Unlike getconf, nproc heeds the affinity. It would also heed the variables of OpenMP.
unset OMP_NUM_THREADS OMP_THREAD_LIMIT
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)

# limit_to QUOTA PERIOD: both are in microseconds. A group without a limit has `max` or -1.
limit_to() {
    [[ ${1:-} =~ ^[1-9][0-9]*$ && ${2:-} =~ ^[1-9][0-9]*$ ]] || return 0
    local allowed=$((($1 + $2 - 1) / $2))
    if ((allowed < cores)); then cores=$allowed; fi
}

# The quota of each control group above ours counts too. Versions 1 and 2 have different files.
while IFS=: read -r _ controllers group; do
    while true; do
        folder=$root/sys/fs/cgroup/$controllers$group
        limits=$(cat "$folder"/cpu.{max,cfs_quota_us,cfs_period_us} 2>/dev/null | tr '\n' ' ') || true
        read -r quota period <<<"$limits"
        limit_to "$quota" "$period"

        [[ $group == */* ]] || break
        group=${group%/*}
    done
done < <(cat "$root/proc/self/cgroup" 2>/dev/null)

echo "$cores"
