# The functions of docs/install.md, for bash on the operator's machine. ~/trex/settings.sh loads them.
# They are loaded from the wheel, so each version supplies its own installation steps.

TREX_DEPLOY=~/trex/unpacked/trex_paxos/deploy

_NEEDS_PYTHON='python3.15 -I -c "import ensurepip" 2> /dev/null || {
  echo "$(uname -n): TRex needs the command python3.15, with venv and pip. Install it, and try again." >&2
  exit 1
}'

# install_here: install the wheel on this machine.
install_here() {
  pip install --quiet --force-reinstall --constraint "$TREX_DEPLOY/constraints.txt" ~/trex/wheel/trex_paxos-*.whl
}

# install_on HOST [UNIT...]: install all wheels of ~/trex/wheel beside the old version, and restart the units.
# A running trex-agent or trex-proxy-agent is reloaded instead.
install_on() { _run_installer install "$@"; }

# back_on HOST [UNIT...]: undo install_on.
back_on() { _run_installer back "$@"; }

# The subshell removes the archive. It is complete before it is sent, and gzip detects any change on the way.
_run_installer() (
  action=$1 host=$2
  shift 2
  archive=$(mktemp) && trap 'rm -f "$archive"' EXIT &&
    tar -czf "$archive" -C ~/trex wheel -C "$TREX_DEPLOY/install" install.py || exit
  ssh -o RequestTTY=no "root@$host" '
    [ ! -t 0 ] || { echo "The login runs commands in a terminal, which would corrupt the files." >&2; exit 1; }
    sent=$(mktemp -d) && trap "rm -rf $sent" EXIT && tar -xz --no-same-owner -C "$sent" || exit
    chmod -R a+rX "$sent/wheel"
    '"$_NEEDS_PYTHON"'
    python3.15 -I "$sent/install.py"' "$action" '"$sent/wheel"' "$@" < "$archive"
)

# send HOST USER NAME: copy the cluster file and the credentials NAME, which only USER may read.
# It adds a line to ~/trex/machines, so that later commands know where the credentials belong.
send() { _repair send "$@"; }

# send_credentials HOST USER NAME: the same without the cluster file.
send_credentials() { _repair send_credentials "$@"; }

# healthy: wait up to five minutes until no voter has a problem, and it is safe to stop any one of them.
healthy() {
  for _ in $(seq 60); do
    _rows=$(trex status --json) && [ "$(printf %s "$_rows" | jq 'all(.may_stop and .problems == [])')" = true ] && return
    sleep 5
  done
  trex status
  echo "Stopped, because the cluster has had a problem for five minutes. Mend it, and try again." >&2
  return 1
}

# _voters: print ID@HOST for each voter, the leader last.
_voters() {
  local rows
  rows=$(trex voters --json) || return
  jq -r 'sort_by(.role == "leader")[] | "\(.voter)@\(.address | sub(":[0-9]+$"; "") | gsub("[][]"; ""))"' <<< "$rows"
}

# _on_each_voter FUNCTION: call it with the host and the unit of one voter at a time.
_on_each_voter() {
  local voters voter
  voters=$(_voters) || return
  for voter in $voters; do
    healthy && "$1" "${voter#*@}" "trex-voter@${voter%@*}" || return
  done
  healthy
}

# renew_voters: give each voter a new certificate. That needs no restart.
renew_voters() {
  local voters voter name said
  voters=$(_voters) || return
  for voter in $voters; do
    name=voter-${voter%@*}
    # After a success, the command only asks for the copy that the next line makes.
    said=$(trex cert renew "$name" 2>&1) || { echo "$said" >&2; return 1; }
    send_credentials "${voter#*@}" trex "$name" || return
    echo "$name has a new certificate."
  done
}

# _check_pythons: without this, an upgrade could stop halfway at a machine that back_all cannot use either.
_check_pythons() {
  local voters machine
  voters=$(_voters) || return
  for machine in $voters "$APP"; do
    ssh -o RequestTTY=no "root@${machine#*@}" "$_NEEDS_PYTHON" < /dev/null || return
  done
}

# upgrade_all: this machine, the voters' certificates, the listener, and the voters.
upgrade_all() {
  install_here && _check_pythons && renew_voters && healthy && install_on "$APP" "trex-listener@$APP" &&
    _on_each_voter install_on && trex upgrade
}

# back_all: undo upgrade_all on the voters and the listener, even if it stopped halfway.
back_all() {
  _on_each_voter back_on && back_on "$APP" "trex-listener@$APP" && trex upgrade
}

# The commands of docs/operations.md and docs/recovery.md. Each one explains itself with --help.
replace_voter() { _repair replace_voter "$@"; }
add_voters() { _repair add_voters "$@"; }
remove_voters() { _repair remove_voters "$@"; }
rotate_keys() { _repair rotate_keys "$@"; }
send_all() { _repair send_all "$@"; }
fetch_backup() { _repair fetch_backup "$@"; }
restore_backup() { _repair restore_backup "$@"; }
recover_majority() { _repair recover_majority "$@"; }
switch_over() { _repair switch_over "$@"; }

# settings.sh does not export APP.
_repair() { APP=${APP-} PYTHONPATH=$TREX_DEPLOY/install python3 -P -m repair "$@"; }
