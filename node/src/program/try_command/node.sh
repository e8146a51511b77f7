#!/bin/sh
# Stands first in the PATH of `flotilla try`, and loads Flotilla's package whatever a script has done to NODE_OPTIONS.
# launch.rs puts the variables folder, register and option before these lines.
# shellcheck disable=SC2154

PATH=:$PATH:
while [ "${PATH#*":$folder:"}" != "$PATH" ]; do PATH=${PATH%%":$folder:"*}:${PATH#*":$folder:"}; done
PATH=${PATH#:}
PATH=${PATH%:}

case ${NODE_OPTIONS-} in
    *"$option"*)
        # Node.js ignores the options in such a file while NODE_OPTIONS is set.
        case $* in
            *--env-file* | *--config-file* | *--experimental-config-file* | *--experimental-default-config-file*) ;;
            *) exec node "$@" ;;
        esac
        NODE_OPTIONS=${NODE_OPTIONS%%"$option"*}${NODE_OPTIONS#*"$option"}
        [ -n "$NODE_OPTIONS" ] || unset NODE_OPTIONS
        ;;
esac
exec node --require "$register" "$@"
