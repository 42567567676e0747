"""Records which hosts have the VIP, from the kernel's netlink events in each host's namespace."""

import select
import socket
import struct
import threading
import time
from collections.abc import Iterator
from typing import Self

from .model import BenchError
from .network import VIP, Host

RTMGRP_IPV4_IFADDR = 0x10
RTM_NEWADDR = 20
RTM_DELADDR = 21
IFA_LOCAL = 2
HEADER_SIZE = 16
# The attribute that names the VIP in an address message: length, type and value.
VIP_ATTRIBUTE = struct.pack("=HH", 8, IFA_LOCAL) + socket.inet_aton(VIP)


def _vip_events(datagram: bytes) -> Iterator[bool]:
    """True for each message that adds or renews the VIP, and False for each that removes it."""
    while datagram:
        length, kind = struct.unpack_from("=IH", datagram)
        if kind in (RTM_NEWADDR, RTM_DELADDR) and VIP_ATTRIBUTE in datagram[HEADER_SIZE:length]:
            yield kind == RTM_NEWADDR
        datagram = datagram[(length + 3) & ~3 :]


class VipMonitor:
    """Records during a `with` block. An event gets the time at which it is read, as netlink has no timestamps."""

    def __init__(self, hosts: list[Host]) -> None:
        self._sockets: dict[socket.socket, Host] = {}
        for host in hosts:
            with host.entered():
                events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            events.bind((0, RTMGRP_IPV4_IFADDR))
            self._sockets[events] = host
        self._history = [(time.monotonic(), frozenset(host for host in hosts if host.has_vip()))]
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        failed = not self._thread.is_alive()
        self._stop.set()
        self._thread.join()
        self._history.append((time.monotonic(), self.holders()))
        for events in self._sockets:
            events.close()
        if failed:
            raise BenchError("address events were lost")

    def holders(self) -> frozenset[Host]:
        return self._history[-1][1]

    def first_arrival(self) -> float | None:
        return next((moment for moment, holders in self._history if holders), None)

    def _run(self) -> None:
        while not self._stop.is_set():
            ready, _, _ = select.select(list(self._sockets), [], [], 0.2)
            now, holders = time.monotonic(), self.holders()
            for events in ready:
                host = self._sockets[events]
                for added in _vip_events(events.recv(65536)):
                    holders = holders | {host} if added else holders - {host}
            if holders != self.holders():
                self._history.append((now, holders))
