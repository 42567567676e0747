# shellcheck shell=bash disable=SC2154
# Keeps what the scenarios' commands print, to compare the manual's pages with it. containers.sh sources this.

transcribe() { tee -a "$work/transcript"; }

# The manual shows what a terminal of 100 columns gets. ANSWER is typed at each `[y/N]`, and only once the question is
# there: the echo of an early answer lands in another line. Without an ANSWER, a question reads the end of the input.
on_terminal() { # HOST COMMAND [ANSWER]
  local command answered=0 keys=/dev/null screen=$work/screen
  printf -v command %q "stty cols 100 rows 200; sudo() { command sudo --preserve-env=PAGER \"\$@\"; }; $2"
  if [ $# = 3 ]; then
    keys=$work/keys
    [ -p "$keys" ] || mkfifo "$keys"
  fi
  : >"$screen"
  on "$1" "TERM=xterm NO_COLOR=1 PAGER=cat SHELL=/bin/bash timeout 900 script --quiet --return --command $command /dev/null <&3 3<&-" \
    3<>"$keys" >"$screen" &
  while kill -0 $! 2>/dev/null; do
    if [ $# = 3 ] && [ "$(grep -cF '[y/N]' "$screen")" -gt $answered ]; then
      say "$3" 1<>"$keys"
      answered=$((answered + 1))
    fi
    sleep 0.1
  done
  tr -d '\r' <"$screen" | transcribe
  wait $!
}

quietly_on_terminal() { on_terminal "$@" >"$work/output" 2>&1 || fail "On $1, \`$2\` failed: $(<"$work/output")"; }

shows_what_was_printed() { # PAGE [HEADING…]
  scripts/shown-output.py "$@" <"$work/transcript" || fail "$1 shows output that its commands have not printed."
}
