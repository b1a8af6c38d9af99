#!/usr/bin/env bash
# kafka.sh, with a west that nobody can dial.
BEHIND_NAT=1 exec "$(dirname "$0")/kafka.sh"
