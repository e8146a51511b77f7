#!/usr/bin/env bash
# Makes the machines 10.0.0.1 to 10.0.0.4, and becomes a shell on the user's computer, 10.0.0.100: machines.sh DIRECTORY
# It must be the first process of new namespaces for processes and mounts. All machines then end with the shell.
set -euo pipefail
[ $$ = 1 ] || { echo "start this with unshare --pid --fork --mount-proc" >&2; exit 1; }
here=$(cd "$(dirname "$0")" && pwd)
export MACHINES=$1/machines
mkdir "$MACHINES"
mount -t tmpfs machines "$MACHINES"
cp -R "$here/stand-ins/machine" "$MACHINES/bin"
ln -s "$(command -v npm)" "$MACHINES/npm"
node=$(node -p process.execPath)

# Starts a process that keeps new namespaces alive, and waits until it has them: hold NAME OPTION...
hold() {
    read -r < <(exec unshare "${@:2}" sh -c 'echo; exec sleep infinity')
    echo $! > "$MACHINES/$1.pid"
}
on() {
    nsenter --target "$(cat "$MACHINES/$1.pid")" --net --mount "${@:2}"
}

# A machine sees the programs of this one, but its changes stay in memory.
install_system() {
    for folder in etc opt usr var; do
        mkdir -p "$1/$folder" "$1/$folder.work"
        mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$1/$folder,workdir=$1/$folder.work" "/$folder"
    done
    [ -e /usr/bin/node ] || touch /usr/bin/node
    mount --bind "$2" /usr/bin/node
    cp "$MACHINES"/bin/* /usr/local/bin/
    ln -sf "$(readlink -f "$MACHINES/npm")" /usr/local/bin/npm
    rm -rf /etc/flotilla* /opt/flotilla /var/lib/flotilla /var/lib/prometheus/metrics2/*
    mount -t tmpfs run /run
    mount -t tmpfs tmp /tmp
}

hold computer --net
computer=(nsenter --target "$(cat "$MACHINES/computer.pid")" --net)
"${computer[@]}" ip -batch - <<< $'link set lo up\nlink add switch up type bridge\naddress add 10.0.0.100/24 dev switch'
cp /etc/hosts "$MACHINES/hosts"
for number in 1 2 3 4; do
    address=10.0.0.$number
    hold $address --net --mount
    on $address bash -euc "$(declare -f install_system); install_system \"\$@\"" - "$MACHINES/$address" "$node"
    "${computer[@]}" ip link add "cable$number" up master switch type veth peer name eth0 netns "$(cat "$MACHINES/$address.pid")"
    on $address ip -batch - <<< $'link set lo up\nlink set eth0 up\n'"address add $address/24 dev eth0"
    # The fourth machine is a spare.
    ((number == 4)) || echo "$address chat.example.com" >> "$MACHINES/hosts"
done
mount --bind "$MACHINES/hosts" /etc/hosts

# This process stays in the real network, where npm finds its registry.
PATH=$here/stand-ins/computer:$PATH "${computer[@]}" bash -e -o pipefail
