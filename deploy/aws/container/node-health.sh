# shellcheck shell=bash
# The health check of a node. $1 is the node's number. A deployment stops the next node when this
# check first succeeds, so the first success means that the node has its replicas again.
status=$(forebay cluster status 2>&1) && is_member=yes || is_member=no
# Later, the node only has to answer. A restart cannot help a node whose cluster has lost its
# majority, and it would discard the node's entries.
if [ -e /dev/shm/settled ]; then
    [[ $status == *"this node: "* ]]
    exit
fi
# A new stack creates its nodes one by one. Nodes 1 and 2 cannot be members before node 3 exists.
# After this first success, ECS counts each failure. So only node 3 waits until the slots are in place.
if [[ $1 -le 2 && $status == *"waiting for "[12]" more node"* ]]; then
    : >/dev/shm/settled
    exit 0
fi
[ "$is_member" = yes ] || exit 1
# ECS waits at most 300 s for the first success. A member that needs longer must not be stopped.
printf -v now '%(%s)T' -1
[[ $status == *"all slots are in place"* || $((now - $(</dev/shm/started))) -gt 270 ]] || exit 1
: >/dev/shm/settled
