//! The addresses that a handler may reach: public ones, and those that the operator lists.
//!
//! An IPv6 address that contains an IPv4 address counts as that one, so that no notation of a private address looks
//! public. Some public addresses of cloud providers lead to services that only their customers' machines reach. They
//! count as private.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Special ranges of IPv4: network, prefix length and purpose.
const SPECIAL_V4_RANGES: &[(Ipv4Addr, u32, &str)] = &[
    (Ipv4Addr::new(0, 0, 0, 0), 8, "this machine"),
    (Ipv4Addr::new(10, 0, 0, 0), 8, "a private network"),
    (
        Ipv4Addr::new(100, 64, 0, 0),
        10,
        "a provider's private network",
    ),
    (Ipv4Addr::new(127, 0, 0, 0), 8, "loopback"),
    // IBM Cloud: name servers, package mirrors and storage of its private network.
    (
        Ipv4Addr::new(161, 26, 0, 0),
        16,
        "IBM Cloud's private network",
    ),
    // IBM Cloud: private endpoints of its services.
    (
        Ipv4Addr::new(166, 8, 0, 0),
        14,
        "IBM Cloud's private network",
    ),
    // Azure: the host of a virtual machine, which serves its configuration, certificates and DNS.
    (Ipv4Addr::new(168, 63, 129, 16), 32, "Azure's platform"),
    (
        Ipv4Addr::new(169, 254, 0, 0),
        16,
        "link-local, where clouds serve metadata",
    ),
    (Ipv4Addr::new(172, 16, 0, 0), 12, "a private network"),
    // Tencent Cloud: the name servers of private networks, in all regions.
    (
        Ipv4Addr::new(183, 60, 82, 98),
        32,
        "Tencent Cloud's private name server",
    ),
    (
        Ipv4Addr::new(183, 60, 83, 19),
        32,
        "Tencent Cloud's private name server",
    ),
    (
        Ipv4Addr::new(192, 0, 0, 0),
        24,
        "reserved for protocols, where clouds serve metadata",
    ),
    (Ipv4Addr::new(192, 0, 2, 0), 24, "for documentation"),
    (Ipv4Addr::new(192, 88, 99, 0), 24, "a relay to IPv6"),
    (Ipv4Addr::new(192, 168, 0, 0), 16, "a private network"),
    (
        Ipv4Addr::new(198, 18, 0, 0),
        15,
        "for benchmarks of networks",
    ),
    (Ipv4Addr::new(198, 51, 100, 0), 24, "for documentation"),
    (Ipv4Addr::new(203, 0, 113, 0), 24, "for documentation"),
    (Ipv4Addr::new(224, 0, 0, 0), 4, "multicast"),
    (Ipv4Addr::new(240, 0, 0, 0), 4, "reserved"),
];

/// Special ranges of IPv6. The first match counts. All other addresses outside 2000::/3 are reserved.
const SPECIAL_V6_RANGES: &[(Ipv6Addr, u32, &str)] = &[
    (Ipv6Addr::UNSPECIFIED, 128, "this machine"),
    (Ipv6Addr::LOCALHOST, 128, "loopback"),
    (
        Ipv6Addr::new(0x64, 0xff9b, 1, 0, 0, 0, 0, 0),
        48,
        "a private translation to IPv4",
    ),
    (
        Ipv6Addr::new(0x2001, 0, 0, 0, 0, 0, 0, 0),
        23,
        "reserved for protocols",
    ),
    (
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0),
        32,
        "for documentation",
    ),
    (
        Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0),
        20,
        "for documentation",
    ),
    (
        Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0),
        7,
        "a private network",
    ),
    (Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10, "link-local"),
    (
        Ipv6Addr::new(0xfec0, 0, 0, 0, 0, 0, 0, 0),
        10,
        "a private network",
    ),
    (Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8, "multicast"),
];

/// Where clouds serve metadata within `100.64.0.0/10` and `fc00::/7`. A list with these two networks doesn't allow them.
const METADATA_NETWORKS: [&str; 8] = [
    "100.96.0.96/32",         // Volcengine
    "100.100.100.200/32",     // Alibaba Cloud
    "fd00:42::42/128",        // Scaleway
    "fd00:c1::a9fe:a9fe/128", // Oracle Cloud
    "fd00:100::100:200/128",  // Alibaba Cloud
    "fd00:ec2::/32",          // AWS
    "fd00:a9fe:a9fe::1/128",  // Akamai
    "fd20:ce::254/128",       // Google Cloud
];

/// Whether a network that the operator has listed allows this address.
fn network_allows(listed: &IpNet, address: &IpAddr) -> bool {
    // The prefix lengths of `100.64.0.0/10` and `fc00::/7`.
    let whole_range_prefix_len = if address.is_ipv4() { 10 } else { 7 };
    let is_whole_range = listed.prefix_len() == whole_range_prefix_len;

    listed.contains(address) && !(is_whole_range && serves_metadata(address))
}

fn serves_metadata(address: &IpAddr) -> bool {
    METADATA_NETWORKS
        .iter()
        .flat_map(|net| net.parse::<IpNet>())
        .any(|net| net.contains(address))
}

/// Why a handler may not reach this address; `None` if it may.
pub(super) fn denial_reason(address: IpAddr, private: &[IpNet]) -> Option<&'static str> {
    let purpose = special_purpose(address)?;

    let is_listed = |address: &IpAddr| private.iter().any(|net| network_allows(net, address));
    let embedded = embedded_ipv4(address).map(|(v4, _)| IpAddr::V4(v4));
    let is_allowed = is_listed(&address) || embedded.as_ref().is_some_and(is_listed);

    (!is_allowed).then_some(purpose)
}

/// Converts an IPv4-mapped IPv6 address (`::ffff:10.0.0.1`) to IPv4.
pub(super) fn canonical(address: IpAddr) -> IpAddr {
    address.to_canonical()
}

/// The purpose of a special address; `None` for a public one.
fn special_purpose(address: IpAddr) -> Option<&'static str> {
    let v6 = match address {
        IpAddr::V4(v4) => return special_purpose_v4(v4),
        IpAddr::V6(v6) => v6,
    };

    // First, because `::` and `::1` would count as containing an IPv4 address.
    for &(net, prefix_len, purpose) in SPECIAL_V6_RANGES {
        if has_same_prefix(v6.to_bits(), net.to_bits(), prefix_len, Ipv6Addr::BITS) {
            return Some(purpose);
        }
    }

    if let Some((v4, embedding)) = embedded_ipv4(address) {
        return special_purpose_v4(v4).or(match embedding {
            Ipv4Embedding::Mapped | Ipv4Embedding::Translated => None,
            Ipv4Embedding::Obsolete => Some("an obsolete notation of IPv4"),
        });
    }

    // Global unicast addresses are in `2000::/3`.
    let is_global = v6.segments()[0] >> 13 == 1;
    (!is_global).then_some("reserved")
}

fn special_purpose_v4(address: Ipv4Addr) -> Option<&'static str> {
    let address = u128::from(address.to_bits());
    for &(net, prefix_len, purpose) in SPECIAL_V4_RANGES {
        if has_same_prefix(address, net.to_bits().into(), prefix_len, Ipv4Addr::BITS) {
            return Some(purpose);
        }
    }
    None
}

/// Whether the first `bits` of two addresses of `width` bits are the same.
fn has_same_prefix(address: u128, net: u128, bits: u32, width: u32) -> bool {
    let host_bits = width - bits;
    address.checked_shr(host_bits) == net.checked_shr(host_bits)
}

/// How an IPv6 address contains an IPv4 address.
#[derive(Clone, Copy)]
enum Ipv4Embedding {
    /// IPv4-mapped: both notations are the same address.
    Mapped,
    /// A gateway translates it (NAT64, 6to4). Networks without IPv4 need that to reach public servers.
    Translated,
    /// An obsolete notation.
    Obsolete,
}

fn embedded_ipv4(address: IpAddr) -> Option<(Ipv4Addr, Ipv4Embedding)> {
    let IpAddr::V6(v6) = address else { return None };
    let segments = v6.segments();
    let last_32_bits = Ipv4Addr::from_bits(v6.to_bits() as u32);

    match segments {
        [0, 0, 0, 0, 0, 0xffff, ..] => Some((last_32_bits, Ipv4Embedding::Mapped)),
        [0x64, 0xff9b, 0, 0, 0, 0, ..] => Some((last_32_bits, Ipv4Embedding::Translated)),
        [0, 0, 0, 0, 0xffff, 0, ..] | [0, 0, 0, 0, 0, 0, ..] => {
            Some((last_32_bits, Ipv4Embedding::Obsolete))
        }
        [0x2002, high, low, ..] => {
            let bits = u32::from(high) << 16 | u32::from(low);
            Some((Ipv4Addr::from_bits(bits), Ipv4Embedding::Translated))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_denial_reason(address: &str) -> Option<&'static str> {
        denial_reason(address.parse().unwrap(), &[])
    }

    /// One test for each address that must not be reached.
    macro_rules! refused {
        ($($name:ident: $address:literal => $what:literal,)+) => {
            $(#[test]
            fn $name() {
                assert_eq!(default_denial_reason($address), Some($what), $address);
            })+
        };
    }

    refused! {
        unspecified: "0.0.0.0" => "this machine",
        this_network: "0.1.2.3" => "this machine",
        private_10: "10.0.0.1" => "a private network",
        private_10_end: "10.255.255.255" => "a private network",
        shared_by_a_provider: "100.64.0.1" => "a provider's private network",
        alibaba_metadata: "100.100.100.200" => "a provider's private network",
        loopback: "127.0.0.1" => "loopback",
        loopback_end: "127.255.255.254" => "loopback",
        link_local: "169.254.1.1" => "link-local, where clouds serve metadata",
        metadata: "169.254.169.254" => "link-local, where clouds serve metadata",
        private_172: "172.16.0.1" => "a private network",
        private_172_end: "172.31.255.255" => "a private network",
        azure_platform: "168.63.129.16" => "Azure's platform",
        azure_platform_mapped: "::ffff:168.63.129.16" => "Azure's platform",
        azure_platform_nat64: "64:ff9b::a83f:8110" => "Azure's platform",
        ibm_infrastructure: "161.26.0.10" => "IBM Cloud's private network",
        ibm_services: "166.8.0.1" => "IBM Cloud's private network",
        ibm_services_end: "166.11.255.255" => "IBM Cloud's private network",
        tencent_names: "183.60.83.19" => "Tencent Cloud's private name server",
        tencent_names_second: "183.60.82.98" => "Tencent Cloud's private name server",
        oracle_metadata: "192.0.0.192" => "reserved for protocols, where clouds serve metadata",
        documentation: "192.0.2.1" => "for documentation",
        relay: "192.88.99.1" => "a relay to IPv6",
        private_192: "192.168.1.1" => "a private network",
        benchmarks: "198.19.255.255" => "for benchmarks of networks",
        multicast: "224.0.0.1" => "multicast",
        multicast_end: "239.255.255.255" => "multicast",
        reserved: "240.0.0.1" => "reserved",
        broadcast: "255.255.255.255" => "reserved",
        v6_unspecified: "::" => "this machine",
        v6_loopback: "::1" => "loopback",
        v6_unique_local: "fc00::1" => "a private network",
        v6_aws_metadata: "fd00:ec2::254" => "a private network",
        v6_link_local: "fe80::1" => "link-local",
        v6_site_local: "fec0::1" => "a private network",
        v6_multicast: "ff02::1" => "multicast",
        v6_documentation: "2001:db8::1" => "for documentation",
        v6_documentation_new: "3fff::1" => "for documentation",
        v6_teredo: "2001:0:4136:e378:8000:63bf:3fff:fdd2" => "reserved for protocols",
        v6_discard: "100::1" => "reserved",
        v6_segment_routing: "5f00::1" => "reserved",
        mapped_loopback: "::ffff:127.0.0.1" => "loopback",
        mapped_private: "::ffff:10.0.0.1" => "a private network",
        mapped_metadata_in_hex: "::ffff:a9fe:a9fe" => "link-local, where clouds serve metadata",
        mapped_unspecified: "::ffff:0.0.0.0" => "this machine",
        compatible_loopback: "::127.0.0.1" => "loopback",
        compatible_private: "::10.0.0.1" => "a private network",
        compatible_public: "::8.8.8.8" => "an obsolete notation of IPv4",
        translated_loopback: "::ffff:0:127.0.0.1" => "loopback",
        translated_public: "::ffff:0:8.8.8.8" => "an obsolete notation of IPv4",
        nat64_private: "64:ff9b::10.0.0.1" => "a private network",
        nat64_metadata: "64:ff9b::169.254.169.254" => "link-local, where clouds serve metadata",
        nat64_loopback: "64:ff9b::7f00:1" => "loopback",
        nat64_local: "64:ff9b:1::8.8.8.8" => "a private translation to IPv4",
        six_to_four_private: "2002:a00:1::1" => "a private network",
        six_to_four_loopback: "2002:7f00:1::" => "loopback",
    }

    #[test]
    fn public_addresses_are_reached() {
        for address in [
            "1.1.1.1",
            "9.255.255.255",
            "11.0.0.0",
            "100.63.255.255",
            "100.128.0.0",
            "126.255.255.255",
            "128.0.0.1",
            "161.25.255.255",
            "161.27.0.0",
            "166.7.255.255",
            "166.12.0.0",
            "168.63.129.15",
            "168.63.129.17",
            "169.253.255.255",
            "169.255.0.0",
            "172.15.255.255",
            "172.32.0.0",
            "192.0.1.0",
            "192.167.255.255",
            "192.169.0.0",
            "198.17.255.255",
            "198.20.0.0",
            "223.255.255.255",
            "2606:4700::1111",
            "2001:200::1",
            "::ffff:1.1.1.1",
            "64:ff9b::1.1.1.1",
            "2002:101:101::1",
        ] {
            assert_eq!(default_denial_reason(address), None, "{address}");
        }
    }

    #[test]
    fn the_two_wide_networks_leave_out_metadata_unless_it_is_listed_itself() {
        let wide = ["100.64.0.0/10", "fc00::/7"].map(|net| net.parse().unwrap());
        for address in [
            "100.64.0.1",
            "100.100.100.201",
            "fd7a:115c:a1e0::1",
            "fdaa::3",
        ] {
            assert_eq!(
                denial_reason(address.parse().unwrap(), &wide),
                None,
                "{address}"
            );
        }

        let further = [
            "fd00:ec2::254",
            "fd00:ec2::23",
            "::ffff:100.100.100.200",
            "64:ff9b::100.100.100.200",
        ];
        let listed = METADATA_NETWORKS.map(|net| net.parse::<IpNet>().unwrap().addr());
        for address in listed
            .into_iter()
            .chain(further.map(|address| address.parse().unwrap()))
        {
            assert!(denial_reason(address, &wide).is_some(), "{address}");
            assert_eq!(denial_reason(address, &[address.into()]), None, "{address}");
        }
    }

    #[test]
    fn listed_networks_are_allowed_but_not_their_neighbours() {
        let nets: Vec<IpNet> = ["10.1.2.0/24", "::1/128", "fd00:1::/32"]
            .map(|n| n.parse().unwrap())
            .to_vec();
        let allowed = |address: &str| denial_reason(address.parse().unwrap(), &nets).is_none();

        for address in [
            "10.1.2.3",
            "::ffff:10.1.2.3",
            "64:ff9b::10.1.2.3",
            "::1",
            "fd00:1::5",
        ] {
            assert!(allowed(address), "{address}");
        }
        for address in [
            "10.1.3.3",
            "::ffff:10.1.3.3",
            "127.0.0.1",
            "fd00:2::5",
            "169.254.169.254",
        ] {
            assert!(!allowed(address), "{address}");
        }
    }
}
