#!/usr/bin/env bash
# Fails if systemd would change or ignore a value in one of the given files of environment variables.
# `deploy` and `install` run it. It never prints a value, because that may be a secret. `flotilla init` has written it.
set -euo pipefail

# `quote` is the quotation mark of a value that has not ended yet. Such a value can have several lines.
read -r -d '' program << 'END_OF_PROGRAM' || true
function warn(problem) { print FILENAME ":" start ": " problem }
function reject(problem) { warn(problem); failed = 1 }
function reject_backslash() {
    reject("systemd would remove a backslash from this value. Put it in single quotes: " name "='one\\two'")
}
function check_unquoted(text) {
    if (index(text, "\\")) reject_backslash()
    else if (text ~ /[ \t]#/) reject("systemd would keep the comment as a part of this value. " move_comment)
    else if (text ~ /\$[{][A-Za-z_]/) warn(kept)
}
function check_quoted(rest) {
    if (rest ~ /^[ \t]*#/) reject("systemd would add the comment to this value. Put the comment on its own line")
    else if (rest !~ /^[ \t]*$/) reject("systemd would remove the quotes inside this value. Put all of it in single quotes: " name "='\"one\" two'")
    # Single quotes cannot hold a value with an apostrophe.
    else if (drops_backslash && !has_apostrophe) reject_backslash()
    else if (looks_expanded) warn(kept)
}
function read_quoted(text,    at, char) {
    for (at = 1; at <= length(text); at++) {
        char = substr(text, at, 1)
        if (char == quote) { quote = ""; return check_quoted(substr(text, at + 1)) }
        if (quote == "'") continue
        if (char == "'") has_apostrophe = 1
        if (substr(text, at, 3) ~ /^\$[{][A-Za-z_]/ || substr(text, at, 2) == "\\n") looks_expanded = 1
        if (char == "\\" && substr(text, ++at, 1) ~ /^[\\$`]?$/) drops_backslash = 1
    }
}
BEGIN {
    move_comment = "Put the comment on its own line, or the value in single quotes: NAME='one # two'"
    kept = "warning: unlike dotenv libraries, systemd keeps \\n and ${NAME} as they are. Write the value itself"
}
{ sub(/\r$/, "") }
quote != "" { read_quoted($0); next }
{ start = FNR }
/^\357\273\277[^#]/ { reject("systemd would ignore this line, because it begins with a byte order mark. Save the file without it"); next }
/^[ \t]*export[ \t]/ { reject("systemd would ignore this line. Remove 'export'"); next }
/^[ \t]*[A-Za-z_][A-Za-z0-9_]*[ \t]*=/ {
    name = value = $0
    sub(/=.*/, "", name); gsub(/[ \t]/, "", name); sub(/^[^=]*=/, "", value)
    if (value !~ /^[ \t]*["']/) { check_unquoted(value); next }
    sub(/^[ \t]*/, "", value)
    quote = substr(value, 1, 1); drops_backslash = has_apostrophe = looks_expanded = 0
    read_quoted(substr(value, 2))
}
END {
    if (quote != "") reject("systemd would add all later lines to this value, because its quote is not closed. Close it, or put the value in the other kind of quotes")
    exit failed
}
END_OF_PROGRAM

status=0
for file in "$@"; do
    [[ ! -e $file ]] || LC_ALL=C awk "$program" "$file" >&2 || status=1
done
exit $status
