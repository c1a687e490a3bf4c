#!/usr/bin/env bash
# Checks the layers of ARCHITECTURE.md by the dependencies of the crates.
# shellcheck disable=SC2016 # The programs of awk are in single quotes.
set -euo pipefail
cd "$(dirname "$0")/.."
failed=0
without() { # without CRATE BANNED...: checks that the crate doesn't depend on the others, even indirectly
  local crate=$1 tree
  shift
  tree=$(cargo tree --locked -q -e normal --prefix none -p "$crate" | awk '{print $1}' | sort -u)
  for banned in "$@"; do
    if grep -qx "$banned" <<<"$tree"; then
      echo "layers: $crate depends on $banned; see ARCHITECTURE.md"
      failed=1
    fi
  done
}
without replicator-types tokio tonic prost wasmtime openraft
without replicator-chain tokio tonic prost wasmtime openraft replicator-machine replicator-storage
without replicator-steward tokio tonic prost wasmtime openraft replicator-storage replicator-environment
without replicator-scheduler tokio tonic prost wasmtime openraft rustix replicator-environment
without replicator-module tokio tonic prost wasmtime rustix
without replicator-machine tokio tonic prost openraft replicator-storage
without replicator-storage tokio tonic prost wasmtime openraft replicator-machine
without replicator-offline tokio tonic prost openraft replicator-chain replicator
without replicator-node prost replicator-proto replicator-web replicator-offline replicator-client replicator-terminal
without replicator-client wasmtime openraft replicator-machine replicator-storage
without chat wasmtime openraft replicator-machine replicator-storage replicator
without statemachine tokio tonic wasmtime prost sha2 # no dependencies: `module new` copies this crate
without chat-module tokio tonic wasmtime
# The host shares code with modules only by the crate `statemachine-wire`.
without replicator statemachine service service-macros chat-module
if git grep -nE '#\[path = ".*statemachine/|include!\(.*statemachine/' -- 'replicator/*.rs' ||
  git ls-files --stage replicator statemachine | grep '^120000'; then
  echo "layers: share code by statemachine/wire, and not by #[path], include! or a symlink"
  failed=1
fi
# Checks names that only some folders may use.
only() { # only PATTERN DESCRIPTION FOLDER...
  local pattern=$1 what=$2
  shift 2
  if git grep -nE "$pattern" -- 'replicator/*.rs' ':!*tests*' ':!*/benches/*' "${@/#/:!replicator/}"; then
    echo "layers: $what may be named only in $*"
    failed=1
  fi
}
only '\bopenraft::' openraft replication/src/majority
if git grep -nE '::now\(|\.elapsed\(' -- replicator/{scheduler,steward}/src ':!*tests*'; then
  echo "layers: the scheduler and the steward read no clock"
  failed=1
fi
# Only some folders may open files. Imports may span several lines: `use std::{fs, …};`.
may_open='storage|client|tools|src|tls|environment/src/clock_ahead|node/src/config|web/src/users/fetch'
files=$(git ls-files 'replicator/*.rs' | grep -vE "tests|/benches/|^replicator/($may_open)[/.]" | xargs awk '
  FNR == 1 { import = ""; tested = 0 }
  /^mod tests [{]$/ { tested = 1 }
  tested || /^ *\/\// { next }
  /^ *(pub )?use (std|tokio)::[{]/ { import = " " }
  import { import = import $0 }
  /(std|tokio)::fs([^a-z_]|$)/ || (import ~ /;/ && import ~ /[{, ]fs([,:}]| *[}])/) { print FILENAME ":" FNR ": " $0 }
  import ~ /;/ { import = "" }
')
if [ -n "$files" ]; then
  echo "$files"
  echo "layers: files may be opened only in replicator/($may_open)"
  failed=1
fi
# Text that people write goes through replicator-input. So a file that reads input uses the decoder too, unless all that
# it reads is binary, written by a program, or typed at a terminal. `read_to_string` is never right for such text.
reads_no_text='^replicator/(input|storage|environment|tools/(cluster|codegen|console|bench))/'
reads_no_text+='|/cli/src/(backup/restore|code_cache|confirmation|init|new_file|node|import/sqlite|module/(build|web)|replay/source)[.]rs'
reads_no_text+='|/(terminal/src/private_file|dev/src/local_cluster|typescript/src/engine|backup/src/folder)[.]rs'
reads_no_text+='|^statemachine/chat/cli/src/(device|files|state|talk/(login|terminal))[.]rs'
reads_no_text+='|/migration_files[.]rs' # Drizzle writes its journal.
decoded_later='/cli/src/import/input[.]rs'
decoded_later+='|/dev/src/dev/update[.]rs' # It only compares bytes; the command app-config decodes them.
undecoded=$(git ls-files 'replicator/*.rs' 'statemachine/chat/cli/*.rs' 'statemachine/service/macros/*.rs' |
  grep -vE "tests|/benches/|$reads_no_text|$decoded_later" | xargs awk '
  FNR == 1 { tested = 0 }
  /^mod tests [{]$/ { tested = 1 }
  tested || /^ *\/\// { next }
  /(fs::|io::|[.])read_to_string/ { print FILENAME ":" FNR ": " $0 }
  /(fs|init)::read[()]|init::read_all|[^a-z]File::open|stdin[(][)]/ { reads[FILENAME] = FNR ": " $0 }
  /(input|terminal)::(decode|Lines)|[^a-z_:.](decode|decode_as|decode_json|read_text)[(]/ { decodes[FILENAME] = 1 }
  END { for (file in reads) if (!(file in decodes)) print file ":" reads[file] }
')
if [ -n "$undecoded" ]; then
  echo "$undecoded"
  echo "layers: use read_text, decode or Lines of replicator-input; if no person writes this input, list the file in $0"
  failed=1
fi
# The components of the node crate, lowest layer first. Each may import only earlier ones. lib.rs, start.rs and
# status.rs combine them, and may import all.
node_components="backup_stores config folder changes module_log error replica stalls addresses clocks repair module_cache quarantine apply
  requests fetches images modules comparison identity founding full_disk stewardship restart recovery"
upward=$(git ls-files 'replicator/node/src/*.rs' | grep -v 'tests\.rs$' | xargs awk -v components="$node_components" '
  BEGIN { count = split(components, order); for (i = 1; i <= count; i++) layer[order[i]] = i }
  function knows(name) {
    if (name != "" && name != component && !(name in layer && layer[name] < layer[component]))
      print FILENAME ":" FNR ": " component " knows " name ", which does not stand below it"
  }
  function knows_all(list, names, i) { # checks the first path segment of each import in a list
    while (gsub(/[{][^{}]*[}]/, "", list)) {}
    sub(/[{}].*/, "", list)
    count = split(list, names, ",")
    for (i = 1; i <= count; i++) { gsub(/^ +|::.*|;/, "", names[i]); knows(names[i]) }
  }
  FNR == 1 { component = FILENAME; sub("^replicator/node/src/", "", component); sub("(/.*|[.]rs)$", "", component); listed = 0 }
  component ~ /^(lib|start|status)$/ { next }
  FNR == 1 && !(component in layer) { print FILENAME ":1: this component has no place in the order" }
  /^ *\/\// { next }
  /^(pub[^ ]* )?use super::/ && FILENAME ~ "src/[a-z_]*(/mod)?[.]rs$" { print FILENAME ":" FNR ": write crate:: for another component" }
  /use crate::[{]$/ { listed = 1; next }
  /^}/ { listed = 0 }
  listed { if (/^    [a-z]/) knows_all($0); next }
  /use crate::[{]/ { sub(/.*use crate::[{]/, ""); sub(/[}];$/, ""); knows_all($0); next }
  { while (match($0, /crate::[A-Za-z0-9_]+/)) { knows(substr($0, RSTART + 7, RLENGTH - 7)); $0 = substr($0, RSTART + RLENGTH) } }
')
if [ -n "$upward" ]; then
  echo "$upward"
  echo "layers: a component of the node knows what stands above it; see ARCHITECTURE.md"
  failed=1
fi
# The top modules of these crates must not import each other in a circle. Tests may import all.
for crate in module runtime machine; do
  imports=$(git ls-files "replicator/$crate/src/*.rs" | grep -v 'tests\.rs$\|/lib\.rs$' | xargs awk '
    function imports(name) { # A name from the root of the crate would hide its module, so it counts as a circle.
      print module, name
      if (name !~ /^[a-z]/) print name, module
    }
    FNR == 1 { module = FILENAME; sub(".*/src/", "", module); is_top = module !~ "/"; sub("[/.].*", "", module); tested = 0 }
    /^mod tests [{]$/ { tested = 1 }
    tested || /^ *\/\// { next }
    is_top { gsub(/super::/, "crate::") }
    list || /crate::[{]/ {
      list = list $0
      if (!sub(/[}];.*/, "", list)) next
      sub(/.*crate::[{]/, "", list)
      while (gsub(/[{][^{}]*[}]/, "", list)) {}
      for (i = split(list, names, ","); i > 0; i--) if (match(names[i], /[A-Za-z_]+/)) imports(substr(names[i], RSTART, RLENGTH))
      list = ""
      next
    }
    { while (match($0, /crate::[A-Za-z_]+/)) { imports(substr($0, RSTART + 7, RLENGTH - 7)); $0 = substr($0, RSTART + RLENGTH) } }
  ')
  if ! tsort <<<"$imports" >/dev/null; then
    echo "layers: these modules of $crate import each other in a circle"
    failed=1
  fi
done
if grep -rnE --include='*.rs' 'planted::.*(\bplant\b|\*)' replicator; then
  echo "layers: only the simulation may plant a bug"
  failed=1
fi
# If the tests need a dependency with other features, it is compiled twice, and so are all crates that use it.
features() { cargo tree --locked -q -e "$1" --prefix none -f '{p} with {f}' "${@:2}" | sed 's/ ([^)]*)//' | sort -u; }
# Only crates that the programs use count. They are built with the features of the whole workspace.
used=$(features normal -p replicator -p chat | awk '{print $1 " " $2 " with "}')
twice=$(comm -23 <(features normal --workspace) <(features normal,dev --workspace) | { grep -F "$used" || true; })
if [ -n "$twice" ]; then
  echo "$twice"
  echo "layers: the tests want these with more features; add these to the dependencies of the end-to-end tests"
  failed=1
fi
[ "$failed" = 0 ] && echo "layers: hold"
exit "$failed"
