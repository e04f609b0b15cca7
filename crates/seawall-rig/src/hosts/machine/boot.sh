#!/bin/sh
# Boots a machine, and installs it first if its root is empty. It must run in a mount namespace of its own.
# Arguments: NAME DEVICE DIR KEYS SHARED CGROUP...
# The root is on DEVICE, or in DIR if that argument is empty.
set -eu
PATH=$PATH:/usr/sbin:/sbin
name=$1 device=$2 dir=$3 keys=$4 shared=$5
root=$dir/root
shift 5

# Only what the packages need is taken from /etc, so none of the outer machine's services, keys or mounts come along.
install_etc() {
    for entry in alternatives debian_version ld.so.cache login.defs nsswitch.conf os-release pam.d protocols \
        security services; do
        if [ -e "/etc/$entry" ]; then cp -a "/etc/$entry" etc/; fi
    done
    grep -v '^seawall:' /etc/passwd >etc/passwd
    grep -v '^seawall:' /etc/group >etc/group
    sed 's/:.*/:*:::::::/' etc/passwd >etc/shadow
    echo "$name" >etc/hostname
    echo LANG=C.UTF-8 >etc/default/locale
    tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
}

install_sshd() {
    install -m 600 "$keys/host" etc/ssh/ssh_host_ed25519_key
    install -m 644 "$keys/user.pub" etc/ssh/authorized_keys
    cat >etc/ssh/sshd_config <<END
HostKey /etc/ssh/ssh_host_ed25519_key
AuthorizedKeysFile /etc/ssh/authorized_keys
AuthenticationMethods publickey
Subsystem sftp internal-sftp
END
    ln -s /lib/systemd/system/ssh.service etc/systemd/system/multi-user.target.wants/
}

# Makes services and logins obey the files in /srv/faults.
install_faults() {
    gcc -shared -fPIC -O2 -Wall -Wextra -Werror -DOFFSET_FILE='"/srv/faults/clock"' -o etc/clock.so "$dir/clock.c"
    clock=LD_PRELOAD=/etc/clock.so
    echo "SetEnv $clock" >>etc/ssh/sshd_config

    mkdir -p etc/systemd/system/service.d
    cat >etc/systemd/system/service.d/faults.conf <<END
[Service]
Environment=$clock
ExecStartPre=+sh -c 'while grep -qxF %p /srv/faults/blocked; do sleep 0.5; done'
END
    for exempt in systemd- ssh dbus; do
        mkdir "etc/systemd/system/$exempt.service.d"
        ln -s /dev/null "etc/systemd/system/$exempt.service.d/faults.conf"
    done
}

umask 022
mkdir -p "$root" "$dir/log/journal"
if [ -n "$device" ]; then mount --no-mtab --options noatime "$device" "$root"; fi

if [ ! -d "$root/etc" ]; then
    cd "$root"
    mkdir -p usr/lib local/bin root home var/lib var/log etc/default etc/ssh \
        etc/systemd/system/multi-user.target.wants
    for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
    cp /usr/lib/os-release usr/lib/
    install_etc
    install_sshd
    # The first two would change the shared kernel. The others only cost time.
    for unit in systemd-sysctl systemd-binfmt systemd-logind console-getty ldconfig systemd-journal-catalog-update; do
        ln -s /dev/null "etc/systemd/system/$unit.service"
    done
    if [ -n "$device" ]; then install_faults; fi
fi

# Two machines in one cgroup would take each other's services for their own.
for cgroup; do echo $$ >"$cgroup/cgroup.procs"; done
mount --no-mtab --types tmpfs none /run
# A container outlives a killed systemd-nspawn, but not the process namespace around it.
exec unshare --pid --mount-proc --kill-child sh -c '"$@" & wait $!' sh \
    systemd-nspawn --quiet --boot --directory "$root" --machine "$name" --register=no --keep-unit \
    --console=passive --link-journal=no --resolv-conf=off --timezone=off \
    --bind-ro /usr --bind "$root/local:/usr/local" --bind-ro /etc/hosts --bind "$shared:/srv/shared" \
    --bind "$dir/log:/var/log" --bind-ro "$dir/faults:/srv/faults"
