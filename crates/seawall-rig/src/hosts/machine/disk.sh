#!/bin/sh
# Holds a machine's disk in DIR, and runs the function that each line of its input names. It must run in a mount
# namespace of its own, with which the mounts and the loop device go.
# Arguments: DIR
set -u
PATH=$PATH:/usr/sbin:/sbin
trap '' HUP INT PIPE TERM
# The image is sparse, so only what is in use takes memory.
size=4G
# Not inside the tmpfs: if DIR were deleted, the two mounts would keep each other alive for good.
root=$1/root
mkdir -p "$root" "$1/images" && mount --no-mtab --types tmpfs none "$1/images" && cd "$1/images" || exit

device() { findmnt --noheadings --output SOURCE --mountpoint "$root"; }

stall_disk() {
    if [ -e stalled ]; then return; fi
    # Otherwise fsfreeze would act on the file system around the directory.
    mountpoint --quiet "$root"
    fsfreeze --freeze "$root"
    touch stalled
}

resume_disk() {
    if [ -e stalled ]; then
        fsfreeze --unfreeze /proc/self/fd/3
        rm stalled
    fi
}

fill_disk() {
    mountpoint --quiet "$root"
    # It fails, and ext4 keeps the blocks that it got until then.
    fallocate --length "$size" "$root/ballast" 2>/dev/null || test -s "$root/ballast"
}

free_disk() { rm -f "$root/ballast"; }

sync_disk() { sync --file-system "$root"; }

mount_next_image() {
    resume_disk
    if mountpoint --quiet "$root"; then umount --no-mtab --lazy "$root"; fi
    mv next image
    mount --no-mtab --options loop,noatime,discard image "$root"
}

format_disk() {
    truncate --size "$size" next
    mkfs.ext4 -q -m 0 -N 32768 -J size=16 -E lazy_itable_init=0 next
    mount_next_image
}

# The image has only what was written to the device. The kernel writes back at any time, and a copy made meanwhile
# would be a state that the device never had.
drop_unsynced() {
    counters=/sys/block/$(basename "$(device)")/stat
    for _ in $(seq 50); do
        before=$(cat "$counters")
        cp image next
        in_flight=$(echo "$before" | awk '{ print $9 }')
        if [ "$in_flight" = 0 ] && [ "$before" = "$(cat "$counters")" ]; then
            mount_next_image
            return
        fi
    done
    echo "the disk was written to during each copy"
    false
}

while read -r request; do
    output=$(set -e; "$request" 2>&1 </dev/null)
    case $? in 0) status=ok ;; *) status="exit code $?:" ;; esac
    # The descriptor leads to the file system even after DIR is deleted.
    if [ -d "$root" ]; then exec 3<"$root"; fi
    echo "$status $output" | paste -s -d ' '
done
# A frozen file system would outlive its mounts, and its writers could not be killed.
resume_disk
