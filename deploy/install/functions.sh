# The functions of docs/install.md, for bash on the operator's machine. ~/trex/settings.sh loads them.
# They are loaded from the wheel, so each version supplies its own installation steps.

TREX_DEPLOY=~/trex/unpacked/trex_paxos/deploy

# install_here: install the wheel on this machine.
install_here() {
  pip install --quiet --force-reinstall --constraint "$TREX_DEPLOY/constraints.txt" ~/trex/wheel/trex_paxos-*.whl
}

# install_on HOST [UNIT...]: install all wheels of ~/trex/wheel beside the old version, and restart the units.
# A running trex-agent or trex-proxy-agent is reloaded instead.
install_on() { _run_installer install "$@"; }

# back_on HOST [UNIT...]: undo install_on.
back_on() { _run_installer back "$@"; }

_run_installer() {
  local action=$1 host=$2
  shift 2
  tar -c -C ~/trex wheel -C "$TREX_DEPLOY/install" install.py | ssh "root@$host" '
    sent=$(mktemp -d) && trap "rm -rf $sent" EXIT && tar -x --no-same-owner -C "$sent" || exit
    chmod -R a+rX "$sent/wheel"
    if ! python3 -I -c "import ensurepip" 2> /dev/null; then
      apt-get update && apt-get install -y python3-venv || exit
    fi
    python3 -I "$sent/install.py"' "$action" '"$sent/wheel"' "$@"
}

# send HOST USER NAME: copy the cluster file and the credentials NAME, which only USER may read.
# It adds a line to ~/trex/machines, so that a recovery knows where new credentials belong.
send() {
  _send_files "$1" root 644 ~/trex/cluster /etc/trex cluster.toml && send_credentials "$@" || return
  _repair record -- "$1" "$2" "$3" ||
    echo "Warning: the files were sent, but not recorded. Add the line '$1 $2 $3' to ~/trex/machines." >&2
}

# send_credentials HOST USER NAME: the same without the cluster file.
send_credentials() {
  local folder=/etc/trex/credentials/$3
  ls ~/trex/cluster/credentials/"$3" > /dev/null &&
    ssh "root@$1" "umask 022; folder=$(_quoted "$folder") user=$(_quoted "$2")"'
      mkdir -p "$folder" && chown "$user:" "$folder" && chmod 700 "$folder"' &&
    _send_files "$1" "$2" 600 ~/trex/cluster/credentials/"$3" "$folder" .
}

# _send_files HOST USER MODE FROM TO NAME. The files get their names only when all are on the disk,
# because a voter does not start with an empty file, or with a key that is not its certificate's.
_send_files() {
  tar -c --dereference -C "$4" "$6" | ssh "root@$1" "set -e; umask 022; mkdir -p $(_quoted "$5")"'
    sent=$(mktemp -d /etc/trex/.sent.XXXXXX); trap "rm -rf $sent" EXIT
    mkdir "$sent/files"; cd "$sent/files"'"
    tar -x; chown $(_quoted "$2"): *; chmod $(_quoted "$3") *; sync -f .
    mv * $(_quoted "$5"); sync -f $(_quoted "$5")"
}

# _quoted WORD: print WORD so that a remote shell reads it as text.
_quoted() { printf %q "$1"; }

# healthy: wait up to five minutes until no voter has a problem, and it is safe to stop any one of them.
healthy() {
  for _ in $(seq 60); do
    [ "$(trex status --json | jq 'all(.may_stop and .problems == [])')" = true ] && return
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

# upgrade_all: this machine, the voters' certificates, the listener, and the voters.
upgrade_all() {
  # The settings.sh of 0.5.0 has functions of its own, which install over the running version.
  grep -q functions.sh ~/trex/settings.sh || echo ". $TREX_DEPLOY/install/functions.sh" >> ~/trex/settings.sh
  install_here && renew_voters && healthy && install_on "$APP" "trex-listener@$APP" &&
    _on_each_voter install_on && trex upgrade
}

# back_all: undo upgrade_all on the voters and the listener, even if it stopped halfway.
back_all() {
  _on_each_voter back_on && back_on "$APP" "trex-listener@$APP" && trex upgrade
}

# The commands of docs/changing-voters.md and docs/recovery.md. Each one explains itself with --help.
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
_repair() { APP=${APP-} ANYWAY=${ANYWAY-} PYTHONPATH=$TREX_DEPLOY/install python3 -P -m repair "$@"; }
