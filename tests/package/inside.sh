#!/bin/bash
# The part of package.sh that runs in the container, once after each of two boots.
exec >>/root/out 2>&1
export DEBIAN_FRONTEND=noninteractive
failed=/root/failed
check() { # check WHAT COMMAND…
  if "${@:2}"; then echo "ok: $1"; else echo "WRONG: $1"; touch $failed; fi
}
fails() { ! "$@"; }
within() { # within SECONDS COMMAND…
  local end=$((SECONDS + $1))
  until "${@:2}"; do [ $SECONDS -lt $end ] || return 1; sleep 0.2; done
}
answers() { replicator query --deadline 2 --endpoints "127.0.0.1:710$1" list >/dev/null 2>&1; }
is() { [ "$(systemctl is-active "$1")" = "$2" ]; }
peer() { echo "{ name = \"$1\", peer_address = \"127.0.0.1:720$2\" }"; }
config() { # config FILE NAME NUMBER PEERS
  printf '%s\n' "name = \"$2\"" "data_dir = \"/var/lib/replicator/$2\"" "client_address = \"127.0.0.1:710$3\"" \
    "peer_address = \"127.0.0.1:720$3\"" "peers = [$4]" >"/etc/replicator/$1.toml"
}
module=/usr/share/replicator/modules/counter.wasm

# Writes a certificate for chat.example like certbot, which lets only root read it.
certbot() {
  local folder=/etc/letsencrypt part
  mkdir -p $folder/{live,archive}/chat.example
  chmod 700 $folder/live $folder/archive
  replicator certificates node public --address chat.example --dir /root/public >/dev/null
  sed '/END PRIVATE KEY/q' /root/public/public.pem >$folder/archive/chat.example/privkey1.pem
  sed '1,/END PRIVATE KEY/d' /root/public/public.pem >$folder/archive/chat.example/fullchain1.pem
  chmod 600 $folder/archive/chat.example/privkey1.pem
  for part in privkey fullchain; do ln -s ../../archive/chat.example/${part}1.pem $folder/live/chat.example/$part.pem; done
}
# A node for browsers, as docs/operations/installing.md describes it.
public_node() {
  local live=/etc/letsencrypt/live
  certbot
  replicator certificates node web --dir /root/certificates >/dev/null
  replicator certificates operator me --dir /root/certificates >/dev/null
  install -o replicator -g replicator -m 600 /root/certificates/web.pem /etc/replicator/web.pem
  config web web 5 ""
  sed -i 's/:7105/:443/' /etc/replicator/web.toml
  printf '%s\n' 'public = true' 'public_url = "https://chat.example"' '[tls]' 'identity = "/etc/replicator/web.pem"' \
    "public_identity = \"$live/chat.example\"" >>/etc/replicator/web.toml
  systemctl start replicator@web
  check "a node names the certificate that it may not read" within 5 sh -c 'journalctl -u replicator@web | grep -q "chat.example: the user .* may not read it"'
  chmod 755 $live /etc/letsencrypt/archive
  chgrp replicator $live/chat.example/privkey.pem
  chmod 640 $live/chat.example/privkey.pem
  systemctl start --no-block replicator@web
  check "a node with certbot's certificate, at port 443" \
    within 60 replicator init --tls /root/certificates/me.pem --endpoints 127.0.0.1:443 --module $module
}

# Prints the block of this language in the manual's section on several applications, with addresses of this machine.
from_manual() {
  sed -n '/^## Several applications/,/^## Upgrading/p' /usr/share/doc/replicator/docs/operations/installing.md |
    sed -n "/^\`\`\`$1/,/^\`\`\`\$/p" | sed '/^```/d; s/10\.0\.0\.9/127.0.0.1/; s/10\.0\.0\./127.0.0./g'
}
serves() { # serves NAME APP: the proxy leads https://NAME.example to this application
  curl --silent --insecure --resolve "$1.example:443:127.0.0.1" "https://$1.example/v1/interface" | grep -q "\"app\": *\"$2\""
}
application() { # application NAME DIGIT MODULE: starts one node
  replicator certificates node n1 --address 127.0.0.1 --dir "/root/$1" >/dev/null
  replicator certificates operator me --dir "/root/$1" >/dev/null
  install -o replicator -g replicator -m 600 "/root/$1/n1.pem" "/etc/replicator/$1.pem"
  install -m 644 "/root/$1/authority.pem" "/etc/caddy/$1-authority.pem"
  from_manual toml | sed "s/shop/$1/; s/:7\([12]\)11/:7\1${2}1/" >"/etc/replicator/$1.toml"
  systemctl start "replicator@$1"
  within 60 replicator init --tls "/root/$1/me.pem" --endpoints "127.0.0.1:71${2}1" --module "${module%/*}/$3.wasm"
}
two_applications() {
  check "a first application" application shop 1 tally
  check "a second one" application hall 2 hall
  # This container can't resolve localhost, where Caddy's admin API listens, and can't reach an authority.
  { printf '{\n\tadmin off\n\tlocal_certs\n\tskip_install_trust\n}\n'; from_manual caddyfile; } >/etc/caddy/Caddyfile
  systemctl restart caddy || journalctl -u caddy -n 20
  check "one proxy serves the first" within 30 serves shop tally
  check "and the second" within 30 serves hall hall
  systemctl stop replicator@shop
  check "also without the first" serves hall hall
  systemctl disable --now caddy replicator@hall
}

first_boot() {
  check "installs" dpkg -i /root/replicator.deb
  check "names its build" test "replicator $(dpkg-query -W -f '${Version}' replicator)" = "$(replicator --version)"
  config node alone 1
  systemctl enable --now replicator
  check "one cluster" within 60 replicator init --endpoints 127.0.0.1:7101 --module $module
  # A second cluster, of three nodes on this machine.
  trio="$(peer a 2), $(peer b 3), $(peer c 4)"
  config a a 2 "$trio"; config b b 3 "$trio"; config c c 4 "$trio"
  systemctl enable --now replicator@a replicator@b replicator@c
  check "a second cluster" within 60 replicator init --endpoints 127.0.0.1:7102,127.0.0.1:7103,127.0.0.1:7104 --module $module
  check "a restart waits until the node is ready" systemctl restart replicator@b
  check "so it answers at once" answers 3
  echo REPLICATOR_ENDPOINTS=127.0.0.1:7102 >/etc/replicator/a.env
  check "a backup of the second cluster" systemctl start replicator-backup@a
  check "is in a folder of its own" sh -c 'test -s /var/backups/replicator/a/*.snapshot'
  echo REPLICATOR_BACKUP_STORE=/var/backups/replicator/store >>/etc/replicator/a.env
  systemctl enable --now replicator-backup@a.timer replicator-backup-follow@a replicator-backup-verify@a.timer
  check "a continuous backup" within 30 sh -c 'replicator status --endpoints 127.0.0.1:7102 | grep -q "backup: .* s old"'
  check "passes its verification" systemctl start replicator-backup-verify@a
  check "a service in TypeScript, without Rust or Node.js" \
    sh -c 'cd /root && replicator module new --typescript app && replicator test app && replicator module build app'
  check "the licences of its engine" grep -q -i quickjs /usr/share/doc/replicator/copyright
  check "the program has the same notices" sh -c 'replicator licenses | cmp - /usr/share/doc/replicator/copyright'
  check "the manual as a site" grep -q 'id="several-applications' /usr/share/doc/replicator/html/docs/operations/installing.html
  two_applications
  public_node
  # Only one of these three nodes starts at the next boot.
  systemctl disable replicator@b replicator@c
}

second_boot() {
  check "a node that waits for its peers doesn't delay the boot" within 20 is multi-user.target active
  check "it still waits" is replicator@a activating
  check "the node of the other cluster is up" within 20 is replicator active
  systemctl start --no-block replicator@b
  check "it is ready when a majority is" within 30 is replicator@a active

  pid=$(systemctl show -P MainPID replicator)
  dpkg -i /root/replicator.deb
  check "an upgrade leaves the node running" test "$pid" = "$(systemctl show -P MainPID replicator)"
  check "removes" apt-get remove -qq replicator
  check "no node runs" fails sh -c 'readlink /proc/[0-9]*/exe | grep -q replicator'
  check "nor a timer" is replicator-backup@a.timer inactive
  check "purges" apt-get purge -qq replicator
  check "the compiled modules are gone" test ! -e /var/cache/replicator
  check "nothing starts it at boot" test -z "$(find /etc/systemd -name 'replicator*')"
  check "the data is kept" test -d /var/lib/replicator/a
  [ -e $failed ] || echo "package: all of it works"
}

if [ ! -e /var/lib/replicator ]; then first_boot; else second_boot; fi
systemctl poweroff
