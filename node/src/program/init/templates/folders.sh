# Prepares the folders that your application writes to, for `install`. `flotilla init` has written it.
#
# shellcheck shell=bash disable=SC2034,SC2154 # install sets and reads the other variables.

# Change these with `flotilla init --data` and `--scratch`.
data_folders=(@DATA@)
scratch_folders=(@SCRATCH@)
app_folders=("${data_folders[@]}" "${scratch_folders[@]}")
app_home=/var/lib/flotilla-app

# The application owns its home, so root follows no path there.
as_app() { setpriv --reuid=flotilla-app --regid=flotilla-app --clear-groups "$@"; }

# Copies a folder under another name first, so that an interrupted run leaves no half of it: fill_folder NAME SOURCE
fill_folder() {
    local partial=$app_home/.partial-copy
    as_app rm -rf $partial && as_app mkdir $partial &&
        tar --create --directory "$2" . | as_app tar --extract --directory $partial &&
        as_app chmod -R u+rwX $partial &&
        as_app mkdir -p "$(dirname "$app_home/$1")" &&
        as_app mv -T $partial "$app_home/$1"
}

has_files() { [[ -d $1 && -n $(ls -A -- "$1") ]]; }

bring_data() {
    local name source
    for name in "${data_folders[@]}"; do
        source=app/$name
        # An earlier release may have the contents, if the folder is new in --data.
        has_files "$source" || source=/opt/flotilla/current/app/$name
        if [[ -e $app_home/$name ]]; then
            ! has_files "app/$name" || say "keeping the data in $app_home/$name. The files in app/$name do not replace it"
        elif [[ -n $installed_on && $installed_on != "$app_on" && $installed_on != 'each machine' ]]; then
            fail "the application moves from $installed_on, but $address lacks $app_home/$name." \
                "Copy that directory, or restore your backup. To start without data, create an empty directory"
        elif has_files "$source"; then
            fill_folder "$name" "$source" || fail "cannot copy $source to $app_home/$name"
            say "copied $source to $app_home/$name. Later deployments keep that data"
        fi
    done
}

# Runs before the application stops: prepare_folders RELEASE
prepare_folders() {
    local name place
    for name in "${app_folders[@]}"; do
        place=$1/app/$name
        [[ $(realpath --canonicalize-missing "$place") == "$(realpath "$1")/app/$name" && ! -f $place && ! -L app/$name && ! -f app/$name ]] ||
            fail "app/$name is a file or has a symbolic link in its path. Make it a directory, because --data or --scratch names it"
        mkdir -p "$place"
    done
    # Files that root has restored from a backup become the application's, too.
    mkdir -p $app_home
    chown -hR flotilla-app: $app_home/
    bring_data
    for name in "${app_folders[@]}"; do as_app mkdir -p "$app_home/$name" || fail "cannot create $app_home/$name"; done
    install -D -m 644 folders.conf /etc/systemd/system/flotilla-app.service.d/folders.conf || fail "cannot install folders.conf"
}
