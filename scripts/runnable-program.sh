# Scripts in the checkout's top folder read this with `source`.
# shellcheck shell=bash

# `dqlitepy run` refuses to work from a path that LD_PRELOAD cannot name. In such a checkout this function points DQLITEPY_PROGRAM
# at a copy, in the folder $program_copy, which the caller removes.
program_copy=''
make_program_runnable() {
  [[ -z ${DQLITEPY_PROGRAM-} && $(pwd -P) = *[\ :\$\"\\]* ]] || return 0
  program_copy=$(mktemp -d) && cp -r target/release/{dqlitepy,dqlitepy-run,libdqlitepy.so} "$program_copy" || return
  chmod -R a+rX "$program_copy"
  export DQLITEPY_PROGRAM=$program_copy/dqlitepy
}
