#!/bin/sh
# A pod's command, probes and hook. `bifroctl pod` does the work.
set -eu

# A key from `extraEnv` may lack the right to drain. The commands use the node's own key, or need none before 0.6.
unset BIFROCTL_KEY
exec bifroctl pod "$@"
