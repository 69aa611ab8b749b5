# shellcheck shell=bash
# Activates another generation in this guest. The host runs it through the agent, and may repeat each command.
#
#   has PATH                 whether the store has this path
#   add OFFSET SIZE          adds the image at this place of the switch drive to the store
#   activate SYSTEM NUMBER   switches once for each number, and prints the reason if that has failed
set -euo pipefail
mkdir -p /run/blixard-switch
cd /run/blixard-switch

drive() {
    for disk in /sys/block/vd*; do
        if [ "$(<"$disk/ro")" = 1 ] && read -r -n 16 header <"/dev/${disk##*/}" && [ "$header" = blixard-switch ]; then
            echo "/dev/${disk##*/}"
            return
        fi
    done
    echo "the guest has no switch drive" >&2
    return 1
}

# Nothing is unmounted, because running programs may need the old paths. Each overlay is flat, because they nest only once.
add() {
    if [ ! -e layers ]; then
        if [ -d /nix/.ro-common ]; then
            echo /nix/.ro-common:/nix/.ro-packages:/nix/.ro-store >layers
        else
            mount --mkdir --bind --make-private /nix/store booted
            echo booted >layers
        fi
    fi
    device=$(drive)
    # The guest may have read this part of the drive while it was empty.
    blockdev --flushbufs "$device"
    mount --mkdir -o "ro,loop,offset=$1,sizelimit=$2" "$device" "$1"
    layers=$(<layers):$1
    # The newer system calls limit an option to 256 bytes.
    LIBMOUNT_FORCE_MOUNT2=always mount -t overlay -o "ro,nodev,nosuid,lowerdir=$layers" overlay /nix/store
    echo "$layers" >layers
}

failing() {
    systemctl list-units --state=failed,auto-restart --plain --no-legend | while read -r unit _; do echo "$unit"; done
}

# The health checks wait for the next run of such a unit, as they do after a boot.
has_pending_timer() {
    local trigger
    for trigger in $(systemctl show --value --property=TriggeredBy -- "$1"); do
        [[ $trigger == *.timer ]] || continue
        [[ $(systemctl show --value --property=SubState -- "$trigger") =~ ^(waiting|running)$ ]] && return
    done
    return 1
}

# Prints the first failure that switch-to-configuration has reported, other than the start of one of these units.
other_failure() {
    local line
    while read -r line; do
        [[ $line =~ ^Failed\ to\ (re)?start\ ([^ ]+)$ ]] && grep -qxF -e "${BASH_REMATCH[2]}" <<<"$1" && continue
        echo "$line"
        return
    done < <(grep -E '^(Failed to (run activate|start|restart|reload|stop) |warning: user activation)' output)
}

# Prints nothing if the switch has succeeded.
switch() {
    local status=0 tolerated unit broken=
    tolerated=$(failing)
    "$1/bin/switch-to-configuration" test >output 2>&1 || status=$?
    systemd-cat --identifier blixard-switch <output || true
    [ $status != 0 ] || return 0
    for unit in $(failing | grep -vxF -e "$tolerated"); do
        if has_pending_timer "$unit"; then tolerated+=$'\n'$unit; else broken+=${broken:+, }$unit; fi
    done
    if [ -n "$broken" ]; then
        echo "these units have failed: $broken"
    elif [ $status = 2 ]; then
        echo "the activation script has failed"
    elif [ $status = 4 ]; then
        # Any failed unit causes status 4, also one from before the switch. That hides the status of the activation.
        other_failure "$tolerated"
    else
        # Such as a failure of `system.preSwitchChecks`.
        echo "switch-to-configuration exited with status $status ($(tail -n 1 output)); \`blixard deploy --restart\` boots the generation instead"
    fi
}

case $1 in
has) [ -e "$2" ] ;;
add) add "$2" "$3" ;;
activate)
    # The agent ends this process group if the host disconnects. The switch must go on.
    setsid --fork --wait flock --close lock "$0" once "$2" "$3" </dev/null >/dev/null 2>&1
    [ ! -s "result-$3" ] || { cat "result-$3" && exit 1; }
    [ /run/current-system -ef "$2" ] || { echo "/run/current-system is another system" && exit 1; }
    ;;
once) [ -e "result-$3" ] || { switch "$2" >result && mv result "result-$3"; } ;;
*) exit 2 ;;
esac
