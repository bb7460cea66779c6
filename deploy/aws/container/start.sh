# shellcheck shell=bash
# The entry point of nodes and of the admin task. Task definitions contain this file without its
# comments. It writes only to /dev/shm: the root file system is read-only, and Fargate's own volumes
# belong to root.
set -eu
if [ -n "${GROUPS_TOML:-}" ]; then
    export FOREBAY_GROUPS=/dev/shm/groups.toml
    printf '%s\n' "$GROUPS_TOML" >"$FOREBAY_GROUPS"
fi
# 80 %, because resident memory is larger than the allocated memory that maxmemory limits.
export FOREBAY_MAXMEMORY=${FOREBAY_MAXMEMORY:-$((TASK_MEMORY_MIB * 80 / 100))mb}
printf '%(%s)T\n' -1 >/dev/shm/started
exec forebay "$@"
