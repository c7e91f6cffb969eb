#!/usr/bin/env bash
# The first process of a simulated machine: it sets up the disk and the network, and then becomes systemd.
# machines.sh starts it in new namespaces, so all of these mounts end with the machine.
set -euo pipefail
[ $$ = 1 ] || { echo "init.sh: only machines.sh may start this, in new namespaces" >&2; exit 1; }
name=$1 dir=$2 lower=$3 switch=$4
source "$(dirname "${BASH_SOURCE[0]}")/hardware.sh"

# /proc is still the outer one, so this is the process id by which the test finds the machine.
read -r pid _ </proc/self/stat

hostname "$name"
ip link set lo up
ip link add eth0 address "$(mac_of "$name")" type veth peer name "$name" netns "$switch"
nsenter --net="$switch" ip link set "$name" master switch up
ip address add "$(address_of "$name")/24" dev eth0
ip link set eth0 up
# If ARP were used, its failure would tell a sender that a machine is unreachable. Real outages are often silent.
# A packet that has arrived by now has made an entry already.
for other in "${machine_names[@]}"; do
    [ "$other" = "$name" ] || ip neighbour replace "$(address_of "$other")" lladdr "$(mac_of "$other")" dev eth0 nud permanent
done

mount -t overlay disk -o "lowerdir=$lower,upperdir=$dir/disk,workdir=$dir/work" "$dir/root"
cd "$dir/root"

# The kernel's settings belong to the real machine, so the simulated one may only read them.
mount -t proc -o nosuid,nodev,noexec proc proc
for path in proc/{sys,sysrq-trigger,irq,bus,fs}; do
    [ ! -e "$path" ] || mount --bind -o ro "$path" "$path"
done
mount -t sysfs -o ro,nosuid,nodev,noexec sysfs sys
# In the new cgroup namespace, this shows only the cgroup that was made for the machine.
mount -t cgroup2 -o nosuid,nodev,noexec cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755,nosuid,nodev tmpfs run

mount -t tmpfs -o mode=755,nosuid tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev/
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
mount -t tmpfs -o nosuid,nodev tmpfs dev/shm
ln -s pts/ptmx dev/ptmx

echo "$pid" >"$dir/pid"
pivot_root . mnt
hash -r
umount --lazy /mnt
# In a container, systemd leaves this to its parent. Without it, services do not see their credentials.
mount --make-rshared /
exec "${confined[@]}" container=other /lib/systemd/systemd
