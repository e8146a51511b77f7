# Runs your application on one machine only, for `install`. `flotilla init --app-on` has written it.
#
# shellcheck shell=bash disable=SC2034,SC2154 # install sets and reads the other variables.

app_unit=/etc/systemd/system/flotilla-app.service

# Prints the address of a node that is ready.
ready_node() {
    local node
    for node in "$address" "${nodes[@]}"; do
        if responds "$node" /readyz; then echo "$node" && return 0; fi
    done
    return 1
}

# Whether a filter of jq is true for the workers that do not stop: workers_are FILTER
workers_are() {
    local node
    node=$(ready_node) || return 1
    [[ $(ask "$node" /status | jq "[.workers[] | select(.state != \"stopping\")] | $1") == true ]]
}

# Decides whether this machine runs the application. Any other machine is installed like one without workers.
choose_role() {
    had_cluster=false
    if [[ $task == all && -n $(ready_node) ]]; then had_cluster=true; fi
    if [[ $address == "$app_on" ]]; then
        # Otherwise, the loss of another machine could disconnect all clients.
        prefers_own_node=true
        # A new machine in a running cluster does not have the data.
        if [[ -z $installed_on ]] && $had_cluster; then installed_on='its earlier machine'; fi
        return 0
    fi
    backend=http
    if [[ $task == --app-only || $task == --rollback ]]; then
        check_app_machine
        say "the application runs on $app_on, so nothing changes on $address" && exit
    fi
}

is_moving() { [[ -n $installed_on && $installed_on != "$app_on" ]]; }

# A move restarts no node that is up to date. So it also works while the earlier machine is dead.
keeps_node() {
    local file
    is_moving && responds "$address" /readyz || return 1
    for file in cluster.toml settings.toml; do cmp --silent $file /etc/flotilla/$file || return 1; done
    cmp --silent secrets.env /etc/flotilla.env &&
        cmp --silent flotilla.conf /etc/systemd/system/flotilla.service.d/init.conf &&
        cmp --silent "$program" /usr/bin/flotilla
}

runs_alone() { ! workers_are "length > $(if has_own_worker; then echo 1; else echo 0; fi)"; }

check_move() {
    if [[ $address != "$app_on" ]] || ! is_moving || within 10 runs_alone; then return 0; fi
    fail "nothing was replaced, because the application still runs on another machine." \
        "Run this there: systemctl disable --now flotilla-app"
}

remove_app() {
    if [[ -e $app_unit ]]; then
        systemctl stop flotilla-app
        systemctl disable flotilla-app
        rm $app_unit
        systemctl daemon-reload
    fi
    # deploy --keep-app must not find old code here. The data stays.
    rm -rf /opt/flotilla/{current,releases,good,previous} /etc/flotilla/app.env
}

# Starts the application on its machine, and removes it from any other.
place_app() {
    if [[ $address != "$app_on" ]]; then
        remove_app
        return
    fi
    # After a failed move, systemd must not keep starting the application here.
    if is_moving && [[ ! -e $app_unit ]]; then trap 'remove_app; rm -rf "$stage"' EXIT; fi
    # Older scripts have left this file on the other machines. It keeps the unit from starting.
    rm -f $app_unit.d/other-machine.conf
    replace_app app.env flotilla-app.service
    trap 'rm -rf "$stage"' EXIT
}

# The application's machine comes first, so it cannot wait for its worker in a new cluster.
wait_for_first_worker() {
    if $had_cluster || ! $is_complete || [[ -n $installed_on ]] || ! responds "$app_on" /healthz; then return 0; fi
    within "$patience" workers_are 'length > 0' ||
        fail "the application has not connected as a worker after $patience s. $start_advice on $app_on"
}
