# shellcheck shell=bash
# The functions that `cluster` and `machine` share. Both run in namespaces and cgroups of their own.

CONTROLLERS=(cpu cpuacct cpuset memory devices freezer blkio pids)

fail() {
    echo "$*" >&2
    exit 1
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    local deadline=$((SECONDS + $1)) output
    shift
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out: $*: $output"
        sleep 0.5
    done
}

# Prints the cgroup directory of this process in each hierarchy.
own_cgroups() {
    local kind
    for kind in "${CONTROLLERS[@]}" systemd unified; do
        echo "/sys/fs/cgroup/$kind$(sed -nE "s/^[0-9]+:(name=)?${kind#unified}://p" /proc/self/cgroup)"
    done
}

# isolate NAME COMMAND...: replaces this shell with the command, in new namespaces and in child cgroups with
# that name. Killing the shell's process ends every process in the namespaces.
isolate() {
    local parent
    for parent in $(own_cgroups); do
        mkdir "$parent/$1"
        if [[ $parent == /sys/fs/cgroup/cpuset/* ]]; then
            cat "$parent/cpuset.cpus" > "$parent/$1/cpuset.cpus"
            cat "$parent/cpuset.mems" > "$parent/$1/cpuset.mems"
        fi
        echo $BASHPID > "$parent/$1/cgroup.procs"
    done
    exec unshare --net --mount --pid --uts --ipc --cgroup --kill-child --mount-proc "${@:2}"
}

remove_cgroups() {
    local parent
    for parent in $(own_cgroups); do
        [[ ! -d $parent/$1 ]] || find "$parent/$1" -depth -type d -delete || return
    done
}

# Hides all other cgroups, and keeps the kubelet from changing the kernel settings that all namespaces share.
confine() {
    local kind
    mount -t tmpfs none /run
    mount -t sysfs -o ro none /sys
    mount -t tmpfs none /sys/fs/cgroup
    for kind in "${CONTROLLERS[@]}"; do mount -m -t cgroup -o "$kind" none "/sys/fs/cgroup/$kind"; done
    mount -m -t cgroup -o none,name=systemd none /sys/fs/cgroup/systemd
    mount -m -t cgroup2 none /sys/fs/cgroup/unified
    mount --bind /proc/sys/net /proc/sys/net
    mount --rbind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    ip link set lo up
    echo 1 > /proc/sys/net/ipv4/ip_forward
}
