//! The keeper against the kernel, without an agent: announcements, repairs, and what it must leave alone.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::Duration;

use tamada_model::VirtualIp;
use tamada_vip::{AddressKeeper, Connections, Desired, Status, VipError};

use super::owners::ip_output;
use crate::cluster::{LIMIT, wait};
use crate::testbed::Testbed;
use crate::testbed::machine::Machine;
use crate::testbed::namespaces::with_machines;

const OWN: Desired = Desired::Own { until: None };

fn apply(machine: &Machine, keeper: &AddressKeeper, address: &str, interface: &str, desired: Desired) -> Status {
    keeper.set(vec![(VirtualIp::parse(address, interface).unwrap(), desired)]);
    let keeper = keeper.clone();
    machine.block_on(async move { keeper.settled(LIMIT).await }).unwrap().pop().unwrap()
}

#[test]
fn a_neighbour_is_refused_by_the_former_owner_and_learns_the_new_one() {
    with_machines(|| {
        let testbed = Testbed::separate_machines(3);
        let [old, new, client] = [0, 1, 2].map(|host| testbed.machine(host));
        client.ip("address add fd00::3/64 dev net nodad");
        let [old_keeper, new_keeper] = [old, new].map(|machine| machine.run(AddressKeeper::start).unwrap());
        for address in ["10.0.0.100/24", "fd00::100/64"] {
            let ip: IpAddr = address.split_once('/').unwrap().0.parse().unwrap();
            let connect = || client.run_blocking(move || TcpStream::connect_timeout(&(ip, 9).into(), LIMIT).map(drop));
            let neighbour = || ip_output(client, &format!("neighbour show {ip}"));
            assert_eq!(apply(old, &old_keeper, address, "net", OWN).error, None);
            assert_eq!(connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
            assert!(neighbour().contains("02:00:00:00:00:00"));

            assert!(!apply(old, &old_keeper, address, "net", Desired::Release).present);
            // Without the reset, this would end with "no route to host".
            assert_eq!(connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);

            // An entry that is not in use changes only through an announcement.
            client.ip(format!("neighbour replace {ip} lladdr 02:00:00:00:00:00 dev net nud stale"));
            apply(new, &new_keeper, address, "net", OWN);
            wait("the neighbour has the new MAC address", || neighbour().contains("02:00:00:00:00:01").then_some(()));
        }
    });
}

/// PostgreSQL accepts no connection at the end of its shutdown, and closes its socket around the time of the removal.
#[test]
fn a_connection_that_is_closed_after_the_removal_is_reset_by_the_next_owner() {
    with_machines(|| {
        let testbed = Testbed::separate_machines(3);
        let [old, new, client] = [0, 1, 2].map(|host| testbed.machine(host));
        let [old_keeper, new_keeper] = [old, new].map(|machine| machine.run(AddressKeeper::start).unwrap());
        let (address, ip) = ("10.0.0.100/24", IpAddr::from([10, 0, 0, 100]));
        let (former, next) = (Connections::new(ip), Connections::new(ip));
        let release = || {
            let former = former.clone();
            old.run(move || former.release());
        };
        // An agent begins without the address.
        release();
        old_keeper.set_connections(vec![former.clone()]);
        apply(old, &old_keeper, address, "net", OWN);
        let listener = old.run(|| TcpListener::bind("0.0.0.0:5432")).unwrap();
        let mut stream = client.run_blocking(move || TcpStream::connect((ip, 5432))).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();

        apply(old, &old_keeper, address, "net", Desired::Release);
        drop(listener);
        release();
        let listed = Vec::from_iter(former.ledger().borrow().all());
        assert_eq!(listed.len(), 1);

        apply(new, &new_keeper, address, "net", OWN);
        next.record(&listed, &[]).unwrap();
        new.start(async move { panic!("{}", next.own().await) });
        assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn the_keeper_repairs_its_address_and_harms_no_other() {
    with_machines(|| {
        let host = Machine::isolated().unwrap();
        let keeper = host.run(AddressKeeper::start).unwrap();
        let addresses = || ip_output(&host, "-oneline address show dev net");
        let until_listed = |what: &str, listed| wait(what, || (addresses().contains(what) == listed).then_some(()));
        let missing = apply(&host, &keeper, "10.0.0.100/24", "net", OWN).error;
        assert_eq!(missing, Some(VipError::NoInterface("net".to_owned())));
        host.ip("link add net type veth peer name peer\n link set net up\n link set peer up");
        until_listed("10.0.0.100/24", true);
        host.ip("link set peer down");
        until_listed("10.0.0.100/24", false);
        host.ip("link set peer up");
        until_listed("10.0.0.100/24", true);
        host.ip("address add 10.0.0.100/16 dev net");
        until_listed("10.0.0.100/16", false);

        // The host's own address comes second, and would be deleted with the first one of its subnet.
        host.ip("address add 10.0.0.1/24 dev net\n address add fd00::1/64 dev net nodad");
        for seconds in [600, 700] {
            let until = Some(tamada_os::clock::mono() + Duration::from_secs(seconds));
            apply(&host, &keeper, "fd00::100/64", "net", Desired::Own { until });
        }
        assert!(addresses().contains("10.0.0.1/24") && !addresses().contains("10.0.0.100"), "{}", addresses());
        let routes = ip_output(&host, "-6 route show fd00::/64");
        assert!(routes.contains("dev net") && !routes.contains("expires"), "{routes}");
        assert!(ip_output(&host, "route get fd00::101").contains("src fd00::1 "));
    });
}

fn host_with_link() -> Machine {
    let host = Machine::isolated().unwrap();
    host.ip("link set lo up\n link add net type veth peer name peer\n link set net up\n link set peer up");
    host
}

#[test]
fn the_hosts_own_connections_do_not_start_from_a_virtual_ip() {
    with_machines(|| {
        let host = host_with_link();
        // Two keepers, as with two clusters on one host.
        let vips = ["10.0.0.100/24", "10.0.0.101/24"];
        let keepers = vips.map(|_| host.run(AddressKeeper::start).unwrap());
        let has_vips = || vips.iter().all(|vip| ip_output(&host, "-oneline address show dev net").contains(vip));
        for (vip, keeper) in vips.iter().zip(&keepers) {
            apply(&host, keeper, vip, "net", OWN);
        }
        wait("the addresses are there", || has_vips().then_some(()));
        let listener = host.run(|| TcpListener::bind("0.0.0.0:0")).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut client =
            host.run_blocking(move || wait("it connects", || TcpStream::connect(("10.0.0.100", port)).ok()));

        for own in [
            "address add 10.0.0.1/24 dev net\n route add default via 10.0.0.254",
            "address add 10.0.0.1/16 dev net\n route add default via 10.0.0.254",
            // As NetworkManager does it.
            "address add 10.0.0.1/24 dev net noprefixroute\n route add 10.0.0.0/24 dev net src 10.0.0.1 metric 100\n \
             route add default via 10.0.0.254 src 10.0.0.1 metric 100",
        ] {
            // The keepers are faster than the network manager. The flush may race with them.
            ip_output(&host, "-4 address flush dev net");
            wait("the addresses are back", || has_vips().then_some(()));
            host.ip(own);
            let is_own = |to| ip_output(&host, &format!("route get {to}")).contains("src 10.0.0.1 ");
            wait(own, || (is_own("10.0.0.2") && is_own("192.0.2.1") && has_vips()).then_some(()));
        }
        client.write_all(b"x").unwrap();
        listener.accept().unwrap().0.read_exact(&mut [0]).expect("the connection has survived");
    });
}

#[test]
fn a_pause_leaves_the_hosts_ipv6_route_alone() {
    with_machines(|| {
        let leased = || Desired::Own { until: Some(tamada_os::clock::mono() + Duration::from_secs(600)) };
        // As NetworkManager adds a static address, and one from DHCPv6.
        for own in ["fd00::1/64", "fd00::1/128"] {
            let host = host_with_link();
            host.ip(format!("address add {own} dev net nodad noprefixroute\n route add fd00::/64 dev net metric 100"));
            let (keeper, routes) =
                (host.run(AddressKeeper::start).unwrap(), || ip_output(&host, "-6 route show fd00::/64"));
            let before = routes();
            for desired in [leased(), OWN, leased(), OWN, leased(), OWN, Desired::Release] {
                assert_eq!(apply(&host, &keeper, "fd00::100/64", "net", desired).error, None);
                assert_eq!(routes(), before, "{own}, {desired:?}");
            }
        }

        // In a subnet that has only virtual IPs, one of them keeps the route.
        let host = host_with_link();
        let keepers = ["fd00::100/64", "fd00::101/64"].map(|vip| (vip, host.run(AddressKeeper::start).unwrap()));
        for desired in [leased(), OWN, leased()] {
            keepers.iter().for_each(|(vip, keeper)| drop(apply(&host, keeper, vip, "net", desired)));
            assert_eq!(ip_output(&host, "-oneline address show dev net").matches("noprefixroute").count(), 1);
        }
    });
}
