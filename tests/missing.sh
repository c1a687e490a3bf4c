#!/usr/bin/env bash
# Reports that a check can't run for lack of a tool: missing.sh TOOL. Fails if STRICT is set, as in CI.
echo "not checked: there is no $1; tests/install.sh installs it"
[ -z "${STRICT:-}" ]
