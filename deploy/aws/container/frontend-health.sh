# shellcheck shell=bash
# The health check of a frontend. The first success needs /ready, so that a deployment keeps the old
# frontends if the new ones find no node. Later, /health is enough, so that ECS does not replace all
# frontends while the nodes are down. The image has no curl.
[ -e /dev/shm/ready ] && path=/health || path=/ready
exec 3<>/dev/tcp/127.0.0.1/9999 || exit 1
printf 'GET %s HTTP/1.0\r\n\r\n' "$path" >&3
read -r _ code _ <&3
[ "$code" = 200 ] || exit 1
: >/dev/shm/ready
