# shellcheck shell=bash
# What record.sh and open.sh ask of a stored application: the counter, or notes/ if $kind is "tables" or "workflows".
: "${kind:?}" "${replicator:?}"

has_tables() { [[ $kind = tables || $kind = workflows ]]; }

add() { # add [FLAG…]: sends a request whose answer is how often it has been executed
  if has_tables; then
    "$replicator" call --deadline 60 "$@" add --text Grüße
  else
    "$replicator" call --deadline 60 "$@" "add requests 1"
  fi
}

state() { # Prints all data.
  if has_tables; then
    "$replicator" sql --format jsonl 'select id, text, quote(amount), hex(picture) from note order by id' &&
      "$replicator" query --deadline 60 find --word grüße
  else
    "$replicator" query --deadline 60 list
  fi
}

has_notes() { # has_notes COUNT SOURCE: whether a saved snapshot or a backup's store has this many notes
  [ "$("$replicator" sql --from "$2" --format jsonl 'select id from note' | wc -l)" = "$1" ]
}

progress() { "$replicator" query --deadline 60 progress --id "$1" | tr -d '"'; }
has_progress() { [ "$(progress "$1")" = "$2" ]; }
await_review() { # await_review ID STATUS:OUTCOME
  eventually has_progress "$@" || fail "review $1 is at '$(progress "$1")' instead of '$2'"
}

start_reviews() { # start_reviews ID…: starts runs of the workflow, and waits until their children wait for a signal
  local id
  for id; do "$replicator" call --deadline 60 submit --id "$id" >/dev/null; done
  for id; do await_review "$id" waiting:; done
}

end_reviews() { # end_reviews ID ID: ends the first waiting run by a signal, and cancels the second
  "$replicator" call --deadline 60 accept --id "$1" >/dev/null
  "$replicator" call --deadline 60 withdraw --id "$2" >/dev/null
  await_review "$1" done:accepted
  await_review "$2" cancelled:withdrawn
}
