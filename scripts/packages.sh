# Cargo's options for the two groups of packages that are tested and linted together. Scripts read it with `source`.
# Cargo merges the features of the packages in one call, so a call with both groups would compile the library a second time.
# shellcheck shell=bash disable=SC2034
library=(--package=libdqlitepy --package=dqlitepy-core --package=dqlitepy-common --package=dqlitepy-os --package=dqlitepy-client
  --package=dqlitepy-bridge --package=dqlitepy-session-rules --package=dqlitepy-trust --package=dqlitepy-c-library)
# All others, so that a new crate cannot be forgotten. The simulator and the generator have profiles of their own, and the Python
# module cannot be linked into a program of tests.
program=(--workspace "${library[@]/--package/--exclude}" --exclude=dqlitepy-simulation --exclude=dqlitepy-headers --exclude=dqlitepy-python)
