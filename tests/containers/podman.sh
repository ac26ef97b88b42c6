#!/bin/sh
# Runs Podman's Docker API as process 1 of new mount, process and cgroup namespaces.
# Usage: podman.sh CACHE DIRECTORY USER
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
cache=$1 user=$3
cd "$2"
mkdir changes scratch root storage
mount -t overlay -o "lowerdir=$cache/podman,upperdir=changes,workdir=scratch" overlay root
mkdir -p root/clone root/images root/var/lib/containers root/usr/local/lib/docker/cli-plugins
ln -s /compose/bin/docker-compose root/usr/local/lib/docker/cli-plugins
mkdir root/compose
mount --bind -o ro "$cache/compose" root/compose
mount --bind "$cache/images" root/images
mount --bind storage root/var/lib/containers
mount --bind clone root/clone
mount --rbind /dev root/dev
mount -t tmpfs tmpfs root/dev/shm
mount -t tmpfs tmpfs root/run
mount -t proc proc root/proc
mount -t sysfs -o ro sysfs root/sys
mount -t cgroup2 -o ro cgroup2 root/sys/fs/cgroup
cp containers.conf storage.conf root/etc/containers
echo "127.0.0.1 localhost" >root/etc/hosts
echo "nameserver 127.0.0.1" >root/etc/resolv.conf
cd root
pivot_root . mnt
cd /
umount --lazy /mnt

podman system service --time=0 unix:///run/docker.sock &
until chown "$user" /run/docker.sock 2>/dev/null; do sleep 0.1; done
touch /clone/ready
# Podman leaves the schedule of health checks to systemd.
while sleep 1; do
    for container in $(podman ps --quiet --filter health=starting); do
        podman healthcheck run "$container" >/dev/null 2>&1 || true
    done
done
