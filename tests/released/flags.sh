#!/usr/bin/env bash
# Prints each command and flag that a program's help names, one on a line: flags.sh PROGRAM.
set -euo pipefail

walk() { # walk PROGRAM [COMMAND…]
  local help word name=${*:2}
  help=$("$@" --help </dev/null 2>/dev/null) || return 0
  [ -z "$name" ] || echo "$name"
  grep -oE '(^| )--[a-z][a-z0-9-]*' <<<"$help" | sed "s/^ */${name:-.} /"
  [[ $help = *[[\<]COMMAND[]\>]* ]] || return 0
  # Commands may be listed under any heading.
  sed -nE 's/^ {2,4}([a-z][a-z0-9-]*)(  .*)?$/\1/p' <<<"$help" | while read -r word; do
    [ "$word" = help ] || walk "$@" "$word"
  done
}
"$1" --help >/dev/null
walk "$1" | LC_ALL=C sort -u
