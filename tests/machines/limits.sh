#!/usr/bin/env bash
# Runs limits-guest.sh on Debian 12's own kernel under qemu. The other simulated machines share the real kernel, which may have bound
# the controllers to cgroup v1. It needs the packages in target/debian, and takes some minutes without KVM.
set -euo pipefail
here=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
repository=$(realpath "$here/../..")
log=$repository/target/machines/limits.log

die() { echo "limits: $*" >&2; exit 1; }

# The cloud kernel has NVMe and ext4 built in, so it boots without an initramfs.
kernel() {
    local package dir
    package=$(apt-cache depends linux-image-cloud-amd64 | awk '$1 == "Depends:" { print $2; exit }')
    dir=$repository/target/kernels/$package
    if [ ! -s "$dir/vmlinuz" ]; then
        mkdir -p "$dir"
        (cd "$work" && apt-get download -qq "$package") || die "cannot download $package"
        dpkg-deb --fsys-tarfile "$work/$package"_*.deb | tar -xO --wildcards './boot/vmlinuz-*' >"$work/vmlinuz"
        mv "$work/vmlinuz" "$dir/"
    fi
    echo "$dir/vmlinuz"
}

work=$(mktemp -d /var/tmp/ironpage-limits.XXXXXX)
trap 'rm -rf "$work"' EXIT
cp -a "$("$here/root.sh")" "$work/root"
for package in "$repository"/target/debian/*.deb; do dpkg-deb --extract "$package" "$work/root"; done
install "$here/limits-guest.sh" "$work/root/root/"
cat >"$work/root/etc/systemd/system/limits.service" <<'UNIT'
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
Type=oneshot
User=root
ExecStart=/root/limits-guest.sh
StandardOutput=file:/dev/ttyS0
UNIT
mkfs.ext4 -q -d "$work/root" "$work/disk" 8G
vmlinuz=$(kernel)

mkdir -p "${log%/*}"
# Without KVM, a newer CPU, the kernel's mitigations and a clock other than the TSC make the machine too slow for the product's time limits.
timeout --foreground 30m qemu-system-x86_64 -machine accel=kvm:tcg -cpu Westmere -smp 2 -m 3G -nodefaults -nic none -display none \
    -serial stdio -no-reboot -drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk \
    -kernel "$vmlinuz" -append 'root=/dev/nvme0n1 rw rootwait console=ttyS0 quiet panic=-1 systemd.unit=limits.service
        mitigations=off tsc=reliable systemd.mask=serial-getty@ttyS0.service systemd.mask=ssh.service' </dev/null | tee "$log"
grep -q '] passed' "$log" || die "failed; the console's output is in $log"
