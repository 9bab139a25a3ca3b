# Drops all packets of this machine, except those of SSH. The kernel ends the fault after two
# minutes, when the elements of the set expire. ARP announces only the machine's own addresses, so
# that the machine cannot claim a group address.
set -e
PATH=$PATH:/usr/sbin:/sbin
set -- $SSH_CONNECTION
own=$(printf '%s\n' 0.0.0.0 "$address" "$3" | grep -E '^[0-9.]+$' | sort -u | paste -sd,)
devices=$(ip -o address show scope global | awk '$2 != "lo" { print "\"" $2 "\"" }' | sort -u | paste -sd,)
nft -f - <<RULES
add table netdev quorumlog_drill
delete table netdev quorumlog_drill
table netdev quorumlog_drill {
  set silent { type ether_type; timeout 120s; elements = { ip, ip6, arp }; }
  chain incoming {
    type filter hook ingress devices = { $devices } priority 0
    tcp dport ${4:-22} accept
    meta protocol arp accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    meta protocol @silent drop
  }
  chain outgoing {
    type filter hook egress devices = { $devices } priority 0
    tcp sport ${4:-22} accept
    arp saddr ip { $own } accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 daddr != ff02::1 accept
    meta protocol @silent drop
  }
}
RULES
