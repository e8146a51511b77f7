# Builds, starts and rolls back the releases of your application, for `install`. `flotilla init` has written it.
#
#   /opt/flotilla/releases  the built applications
#   /opt/flotilla/current   a link to the installed one
#   /opt/flotilla/good      the record of the last release that got ready: its id, a link to it, its app.env and its unit
#   /opt/flotilla/previous  the record of the good release before that
#
# shellcheck shell=bash disable=SC2034,SC2154 # install sets and reads the other variables.

good=/opt/flotilla/good
previous=/opt/flotilla/previous
app_files=(/etc/flotilla/app.env /etc/systemd/system/flotilla-app.service)
app_folders=()
# shellcheck source=/dev/null
[[ ! -e folders.sh ]] || source ./folders.sh
start_advice="Check that the start script loads Flotilla's package. If the application writes inside its own directory, list those directories with \
flotilla init --data for data, or --scratch for logs and caches. See journalctl -u flotilla-app"
# These lines belong to the cluster, not to a release. A rollback must not restore a revoked key or a removed machine.
cluster_lines='^(Environment=)?FLOTILLA_(PUSH_)?(KEY|URL)=|^Environment=FORWARDED_ALLOW_IPS='

check_application() {
    local link
    # A carriage return does no harm in a comment, and an installed script may work in spite of others.
    if grep -qE $'^(#!)?[^#]*\r' start && ! cmp --silent start /opt/flotilla/current/start; then
        fail "start has a carriage return, probably from Windows line endings. Save it with LF line endings. Nothing was replaced"
    fi
    sh -n start || fail "start must be a shell script"
    if [[ -d app/node_modules/.bin && -n $(find app/node_modules/.bin -type f -print -quit) ]]; then
        say "warning: app/node_modules/.bin has files instead of symbolic links, so its commands may fail. Use the script deploy, not scp -r" >&2
    fi
    link=$(find app/ -xtype l -print -quit)
    [[ -z $link ]] || say "warning: the link $link is broken on this machine. Copy its target into app/" >&2
    if [[ $backend == node && -e app/package.json ]]; then
        warn_of_engines
        warn_of_lock_file
    fi
}

# npm's own warning is easy to miss, and npm does not run if app/ has node_modules. A range of unknown form fits.
warn_of_engines() {
    local range
    # Such a command brings its own Node.js.
    ! grep -qE '^[^#]*/node([[:space:]"]|$)' start || return 0
    range=$(jq --raw-output '.engines.node | strings' app/package.json 2> /dev/null) || return 0
    node - "$range" << 'END' ||
const own = process.versions.node.split(".").map(Number);
function fits(comparison) {
  const [, operator, version] = /^([<>]?=?|[~^])v?(\d+(?:\.\d+){0,2})(?:\.[xX*])*$/.exec(comparison) ?? [];
  if (!version) return true;
  const wanted = version.split(".").map(Number);
  const order = wanted.map((part, index) => own[index] - part).find(Boolean) ?? 0;
  const equalParts = { "^": 1, "~": 2 }[operator];
  if (equalParts) return order >= 0 && wanted.slice(0, equalParts).every((part, index) => part === own[index]);
  return (operator || "=").includes("<=>"[Math.sign(order) + 1]);
}
const range = process.argv[2].replace(/([^\s|]+) +- +/g, ">=$1 <=").replace(/([<>=~^]) +/g, "$1");
process.exitCode = range.split("||").some((comparisons) => comparisons.split(/\s+/).every(fits)) ? 0 : 1;
END
        say "warning: app/package.json asks for Node.js $range, but this machine has $(node --version)." \
            "Install that version on each machine, as /usr/local/bin/node" >&2
}

warn_of_lock_file() {
    local file versions='those that you have tested'
    needs_npm && [[ ! -e app/package-lock.json && ! -e app/npm-shrinkwrap.json ]] || return 0
    jq --exit-status '.dependencies | length > 0' app/package.json &> /dev/null || return 0
    for file in pnpm-lock.yaml yarn.lock bun.lock bun.lockb deno.lock; do
        [[ ! -e app/$file ]] || versions="those in $file"
    done
    say "warning: app/ has no package-lock.json, so npm can install versions other than $versions." \
        "Add that file, or copy node_modules into app/. See docs/operations/deploying-with-systemd.md" >&2
}

# At the exit code 90, `deploy` brings the sources from another machine, and names their release in FETCHED_RELEASE.
keep_release() {
    is_release /opt/flotilla/current || { say "$address has no application yet. deploy --keep-app fetches it" && exit 90; }
    release=$(readlink /opt/flotilla/current)
    say "keeping the release ${release##*/}"
}

# Builds the application in a folder of its own, beside the running one. An unchanged application is built only once.
build_release() {
    local hash parts=(start) sources=(--anchored --no-wildcards "${app_folders[@]/#/--exclude=app/./}" app/.)
    [[ $backend != rust ]] || parts=(program)
    mkdir -p app
    if has_workers; then check_application; fi
    hash=$(tar --create --sort=name --mtime=@0 --owner=0 --group=0 "${sources[@]}" "${parts[@]}" | sha256sum)
    release=/opt/flotilla/releases/${FETCHED_RELEASE:-$backend-${hash:0:16}}
    [[ ! -e $release/.built ]] || return 0
    rm -rf "$release"
    install -d /opt/flotilla/releases
    install -d -m 700 "$release"
    tar --create "${sources[@]}" | tar --extract --no-same-owner --no-same-permissions --warning=none --directory "$release"
    install -m 755 "${parts[@]}" "$release/"
    if [[ $backend == rust ]]; then
        chmod -R a+rX,go-w "$release"
    else
        install_dependencies
        id flotilla-app &> /dev/null || useradd --system --user-group --home-dir /var/lib/flotilla-app --shell /usr/sbin/nologin flotilla-app
        # Other users must not read the application, which may contain secrets.
        chown -R root:flotilla-app "$release"
        chmod -R g+rX,g-w,o= "$release"
    fi
    touch "$release/.built"
}

install_dependencies() {
    if needs_npm; then
        local command=install
        [[ ! -e app/package-lock.json ]] || command=ci
        (cd "$release/app" && omit_node_packages && npm "$command" --omit=dev --no-audit --no-fund) ||
            fail "npm cannot install the packages of app/"
    fi
    if [[ $backend == python ]]; then
        python3 -m venv --without-pip "$release/venv"
        (cd "$release/app" && python3 -P -m pip --python "$release/venv/bin/python" install --quiet --requirement requirements.txt) ||
            fail "pip cannot install app/requirements.txt$(advice_on_hashes)"
        "$release/venv/bin/python" -c 'import flotilla_worker' || fail "app/requirements.txt must name the package flotilla_worker"
    elif grep -q @flotilla/socket.io start && [[ -z $(find "$release/app" -path '*/node_modules/@flotilla/socket.io' -print -quit) ]]; then
        fail "start needs the package @flotilla/socket.io, but app/ lacks it"
    fi
}

advice_on_hashes() {
    grep -q -e --hash= app/requirements.txt || return 0
    echo ". If one line has a hash, pip needs one in every line. With uv, export the file with --no-hashes"
}

# The machines have the .deb, so app/ lacks the node's packages for development. npm would call them corrupted.
omit_node_packages() {
    local file source
    source=$(jq --raw-output '.optionalDependencies["@flotilla/node"]' package.json 2> /dev/null) || return 0
    [[ $source == file:* && ! -e ${source#file:} ]] || return 0
    for file in package.json package-lock.json; do
        [[ -e $file ]] || continue
        jq 'walk(if type == "object" then with_entries(select(.key | test("^(node_modules/)?@flotilla/node(-|$)") | not)) else . end)' \
            $file > "$stage/$file" && mv "$stage/$file" $file
    done
}

# The status has the workers of all machines. A worker's name is FLOTILLA_WORKER_NAME, or else its host and process.
has_own_worker() {
    local process host name names=()
    host=$(uname -n)
    for process in /proc/[0-9]*; do
        # A process in a container can have the same user id.
        [[ $process/ns/net -ef /proc/self/ns/net ]] || continue
        [[ $(stat -c %U "$process" 2> /dev/null) == flotilla-app ]] || continue
        name=$(sed -zn 's/^FLOTILLA_WORKER_NAME=//p' "$process/environ" 2> /dev/null | tr -d '\0') || true
        names+=("${name:-${host:0:50}-${process#/proc/}}")
    done
    # shellcheck disable=SC2016 # The variable is one of jq.
    status_is 'any(.workers[]; .state != "stopping" and (.name | IN($ARGS.positional[])))' --args "${names[@]}"
}

listens() { (exec 3<> "/dev/tcp/$address/$1") 2> /dev/null; }

# Whether a folder has a release that this backend can start.
is_release() {
    if has_workers; then [[ -e $1/start && -e ${app_files[1]} ]]; else [[ $backend == rust && -e $1/program ]]; fi
}

# The id is the same on all machines.
installed_id() {
    {
        readlink /opt/flotilla/current
        if has_workers; then grep -hvE "$cluster_lines|^#" "${app_files[@]}"; fi
    } | sha256sum | cut -c -16
}

has_id() { is_release "$1/release" && [[ $(< "$1/id") == "$2" ]]; }

record_good_release() {
    local record=$stage/record
    install -d -m 700 "$record"
    installed_id > "$record/id"
    cp --no-dereference /opt/flotilla/current "$record/release"
    if has_workers; then cp "${app_files[@]}" "$record/"; fi
    # After a rollback, both records are equal, so a retry does not return to the bad release.
    if is_release $good/release && [[ ! -e $good/never-ready ]] && ! has_id $good "$(< "$record/id")" && ! ${is_going_back:-false}; then
        rm -rf $previous
        mv $good $previous
    fi
    rm -rf $good
    mv "$record" $good
    delete_unused_releases
}

delete_unused_releases() {
    local folder
    for folder in /opt/flotilla/releases/*; do
        [[ $folder -ef /opt/flotilla/current || $folder -ef $good/release || $folder -ef $previous/release ]] || rm -rf "$folder"
    done
}

is_release_ready() { if has_workers; then has_own_worker; else responds "$address" /readyz; fi; }

# A release has no record if it was installed before the cluster had formed.
adopt_running_release() {
    is_release /opt/flotilla/current || return 0
    if is_release_ready; then
        record_good_release
    elif ! is_release $good/release; then
        record_good_release
        touch $good/never-ready
    fi
}

# The unit of each earlier release reads this file too, and the id of a release does not depend on it.
prefer_own_node() {
    sed -i '/^FLOTILLA_PREFERRED_NODE=/d' /etc/flotilla/compatibility.env || return
    [[ $prefers_own_node == true ]] || return 0
    echo "FLOTILLA_PREFERRED_NODE=$(host_of "$address"):6001" >> /etc/flotilla/compatibility.env
}

restart_count() { systemctl show --property=NRestarts --value flotilla-app; }

wait_for_worker() {
    local end=$((SECONDS + patience)) limit=''
    # Nobody serves the clients of one process meanwhile, so a release that has exited twice gets no more time.
    [[ -z $app_on ]] || limit=$(($(restart_count) + 2))
    until has_own_worker; do
        ((SECONDS < end)) || return 1
        [[ -z $limit ]] || (($(restart_count) < limit)) || return 1
        sleep 0.5
    done
}

# Fails if the application does not become a worker: start_app RELEASE VARIABLES_FILE UNIT_FILE
start_app() {
    [[ ! -e folders.sh ]] || prepare_folders "$1"
    { [[ $2 == "${app_files[0]}" ]] || install -m 600 "$2" "${app_files[0]}"; } &&
        install -m 644 "$3" "${app_files[1]}" &&
        prefer_own_node &&
        systemctl daemon-reload &&
        systemctl stop flotilla-app &&
        ln -sfT "$1" /opt/flotilla/current &&
        systemctl enable flotilla-app &&
        systemctl start flotilla-app &&
        { ! $is_complete || wait_for_worker; }
}

# Starts $release, or else the last good one: replace_app VARIABLES_FILE UNIT_FILE
replace_app() {
    local began=$SECONDS
    say "restarting the application on $address"
    if start_app "$release" "$@"; then
        $is_complete || return 0
        record_good_release
        within 5 listens 3000 ||
            say "warning: the application does not listen at $address on port 3000, so HAProxy sends it no HTTP requests" >&2
        return 0
    fi
    local waited=$((SECONDS - began < patience ? SECONDS - began : patience))
    say "the application has not connected as a worker after $waited s. $start_advice" >&2
    is_release $good/release || exit 1
    # With --app-only, a new key may be the fault. Otherwise, the node may no longer accept the old one.
    if [[ $task == --app-only ]]; then cp $good/{app.env,flotilla-app.service} "$stage/"; else stage_record $good; fi
    start_app "$(readlink $good/release)" "$stage/app.env" "$stage/flotilla-app.service" ||
        fail "rolled back to the last release on $address, but it has not connected as a worker either. See flotilla status"
    delete_unused_releases
    fail "rolled back to the last good release on $address"
}

# Writes the files of a record into $stage, with the cluster's lines of the installed files.
stage_record() {
    local file
    for file in "${app_files[@]}"; do
        awk -v pattern="$cluster_lines" '
            { name = match($0, pattern) ? substr($0, 1, RLENGTH) : "" }
            FILENAME == ARGV[1] { if (name) installed[name] = $0; next }
            { print (name in installed) ? installed[name] : $0 }' "$file" "$1/${file##*/}" > "$stage/${file##*/}"
    done
}

# Without an id, it goes to the last good release that is not installed: roll_back ID
roll_back() {
    local record=$previous
    is_release /opt/flotilla/current || fail "this machine has no application. To go back to an older node, deploy its .deb"
    adopt_running_release
    if [[ -n $1 ]]; then
        if has_id $good "$1"; then record=$good; fi
        has_id $record "$1" || fail "$address does not have the release $1. Put that version into your deployment directory, and deploy it"
    elif ! has_id $good "$(installed_id)"; then
        record=$good
    fi
    is_release $record/release || fail "$address has no earlier release. Put that version into your deployment directory, and deploy it"
    if has_id $record "$(installed_id)" && is_release_ready; then
        say "$address is already running the earlier release"
        return 0
    fi
    release=$(readlink $record/release) is_going_back=true
    if has_workers; then
        stage_record $record
        replace_app "$stage/app.env" "$stage/flotilla-app.service"
    else
        local program=$release/program node_directory=$release/app flags=(--config=/etc/flotilla/{cluster,settings,machine}.toml)
        run_node /etc/flotilla.env "${flags[@]}" --check-config ||
            fail "the earlier binary cannot start with the installed settings. Nothing was replaced"
        check_quorum
        restart_node
        wait_for_node
        record_good_release
    fi
}
