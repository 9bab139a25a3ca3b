"""Sends VRRPv3 advertisements (RFC 5798) with priority 254 and the longest interval."""

import argparse
import socket
import struct
import time

VRRP = 112
ROUTER_ID = 109


def checksum(data):
    return -int.from_bytes(data, "big") % 0xFFFF


def packet(args, target):
    def advertisement(check):
        header = struct.pack("!BBBBHH", 0x31, ROUTER_ID, 254, 1, 0xFFF, check)
        return header + socket.inet_aton(args.address)

    source = socket.inet_aton(args.source)
    covered = socket.inet_aton("224.0.0.18" if args.old_checksum else target)
    pseudo_header = source + covered + struct.pack("!HH", VRRP, len(advertisement(0)))
    # Linux fills in the length and the checksum of the IP header.
    ip_header = struct.pack("!B7xBB2x", 0x45, args.ttl, VRRP) + source + socket.inet_aton(target)
    return ip_header + advertisement(checksum(pseudo_header + advertisement(0)))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="the group address")
    parser.add_argument("source")
    parser.add_argument("targets", nargs="+")
    parser.add_argument("--count", type=int, default=1, help="packets per target, 20 per second")
    parser.add_argument("--ttl", type=int, default=255)
    parser.add_argument("--old-checksum", action="store_true", help="as keepalived before 1.3.6")
    args = parser.parse_args()
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
        for _ in range(args.count):
            for target in args.targets:
                sender.sendto(packet(args, target), (target, 0))
            time.sleep(0.05)


main()
