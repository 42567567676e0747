# shellcheck shell=bash disable=SC2154
# Keeps what the scenarios' commands print, to compare the manual's pages with it. containers.sh sources this.

transcribe() { tee -a "$work/transcript"; }

# The manual shows what a terminal of 100 columns gets. ANSWERS are typed at the prompts, a line each.
on_terminal() { # HOST COMMAND [ANSWER…]
  local command
  printf -v command %q "stty cols 100 rows 200; sudo() { command sudo --preserve-env=PAGER \"\$@\"; }; $2"
  on "$1" "{ for answer in ${*:3}; do sleep 3; echo \$answer; done; } |
    TERM=xterm NO_COLOR=1 PAGER=cat SHELL=/bin/bash timeout 900 script --quiet --return --command $command /dev/null" |
    tr -d '\r' | transcribe
}

quietly_on_terminal() { on_terminal "$@" >"$work/output" 2>&1 || fail "On $1, \`$2\` failed: $(<"$work/output")"; }

shows_what_was_printed() { # PAGE [HEADING…]
  scripts/shown-output.py "$@" <"$work/transcript" || fail "$1 shows output that its commands have not printed."
}
