# Both demos read this with `source`.
# shellcheck shell=bash disable=SC2034

# A user's own settings, such as a secret or an address, are not for the demo's nodes.
for name in "${!DQLITEPY_@}"; do
  case $name in DQLITEPY_LIBRARY | DQLITEPY_PROGRAM | DQLITEPY_STORAGE) ;; *) unset "$name" ;; esac
done
# An address of the loopback network that belongs to this process.
host=127.$((64 + ($$ >> 16 & 63))).$(($$ >> 8 & 255)).$(($$ & 255))
