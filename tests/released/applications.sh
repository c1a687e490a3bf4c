# shellcheck shell=bash
# What record.sh and open.sh ask of a stored application: the counter, or notes/ if $kind is "tables".
: "${kind:?}" "${replicator:?}"

add() { # add [FLAG…]: sends a request whose answer is how often it has been executed
  if [ "$kind" = tables ]; then
    "$replicator" call --deadline 60 "$@" add --text Grüße
  else
    "$replicator" call --deadline 60 "$@" "add requests 1"
  fi
}

state() { # Prints all data.
  if [ "$kind" = tables ]; then
    "$replicator" sql --format jsonl 'select id, text, quote(amount), hex(picture) from note order by id' &&
      "$replicator" query --deadline 60 find --word grüße
  else
    "$replicator" query --deadline 60 list
  fi
}
