#!/bin/sh
# Boots a machine, and installs it first if ROOT does not exist. It must run in a mount namespace of its own.
# Arguments: NAME ROOT KEYS SHARED CGROUP...
set -eu
PATH=$PATH:/usr/sbin:/sbin
name=$1 root=$2 keys=$3 shared=$4
shift 4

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

if [ ! -d "$root" ]; then
    umask 022
    mkdir "$root"
    cd "$root"
    mkdir -p usr/lib local/bin root home var/lib var/log/journal etc/default etc/ssh \
        etc/systemd/system/multi-user.target.wants
    for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
    cp /usr/lib/os-release usr/lib/
    install_etc
    install_sshd
    # The first two would change the shared kernel. The others only cost time.
    for unit in systemd-sysctl systemd-binfmt systemd-logind console-getty ldconfig systemd-journal-catalog-update; do
        ln -s /dev/null "etc/systemd/system/$unit.service"
    done
fi

# Two machines in one cgroup would take each other's services for their own.
for cgroup; do echo $$ >"$cgroup/cgroup.procs"; done
mount --no-mtab --types tmpfs none /run
# A container outlives a killed systemd-nspawn, but not the process namespace around it.
exec unshare --pid --mount-proc --kill-child sh -c '"$@" & wait $!' sh \
    systemd-nspawn --quiet --boot --directory "$root" --machine "$name" --register=no --keep-unit \
    --console=passive --link-journal=no --resolv-conf=off --timezone=off \
    --bind-ro /usr --bind "$root/local:/usr/local" --bind-ro /etc/hosts --bind "$shared:/srv/shared"
