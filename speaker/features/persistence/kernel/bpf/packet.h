/* Parses the IP and transport headers of a packet.  Any host can send any bytes, so each read may fail. */
#pragma once

#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <bpf/bpf_endian.h>

#include "maps.h"

#define MAX_EXTENSION_HEADERS 6
#define IPV4_MORE_FRAGMENTS 0x2000
#define IPV4_FRAGMENT_OFFSET 0x1FFF
#define IPV6_MORE_FRAGMENTS 0x0001
#define IPV6_FRAGMENT_OFFSET 0xFFF8
#define TCP_HEADER_WORDS 5 /* without options */
#define SCTP_INIT 1 /* the first chunk of an association (RFC 9260, section 3.3.2) */

enum tcp_flag { FIN = 0x01, SYN = 0x02, RST = 0x04, ACK = 0x10 };

enum icmp_type {
    ICMP_PONG = 0,
    ICMP_UNREACHABLE = 3,
    ICMP_PING = 8,
    ICMP_TIME_EXCEEDED = 11,
    ICMP_BAD_PARAMETER = 12,
    ICMP6_PING = 128, /* all lower types are errors (RFC 4443, section 2.1) */
    ICMP6_PONG = 129,
};

enum fragment { WHOLE, FIRST_FRAGMENT, LATER_FRAGMENT };

enum kind {
    KIND_OTHER,    /* belongs to no flow, or cannot be read */
    KIND_FIRST,    /* begins a connection: a SYN, or SCTP's INIT */
    KIND_SEGMENT,  /* any other packet of a connection */
    KIND_DATAGRAM, /* UDP */
    KIND_ERROR,    /* an ICMP error about a packet of a flow */
    KIND_PING,
    KIND_PONG,     /* an echo reply to a VIP, or an error about the request.  Its identifier is its port */
};

/* The fields that IPv4 and IPv6 have in common. */
struct ip_header {
    struct address source;
    struct address target;
    __be32 fragment_id;
    __u32 transport; /* offset of the next header in the frame */
    __u32 end;       /* offset of the packet's end; a short frame has padding after it */
    __u8 protocol;
    __u8 ttl;
    __u8 fragment;   /* enum fragment */
};

struct packet {
    struct flow_key key; /* for an ICMP error, that of the flow which it is about */
    struct ip_header ip;
    __u32 sequence;
    __u32 acknowledged;
    __u8 kind; /* enum kind */
    __u8 tcp_flags;
    bool has_data;
    bool has_options; /* of TCP */
    bool is_ipv6;
};

struct port_pair {
    __be16 source;
    __be16 target;
};

struct tcp_header {
    struct port_pair ports;
    __be32 sequence;
    __be32 acknowledged;
    __u8 words; /* the header's length, in the upper four bits */
    __u8 flags;
    __be16 window;
};

struct sctp_header {
    struct port_pair ports;
    __be32 tag;
    __be32 checksum;
    __u8 first_chunk;
};

struct icmp_header {
    __u8 type;
    __u8 code;
    __be16 checksum;
    __be16 identifier; /* of a ping */
    __be16 number;
};

/* The first eight bytes of each IPv6 extension header.  Only a fragment header has the last two fields. */
struct extension_header {
    __u8 next;
    __u8 length;
    __be16 fragment;
    __be32 fragment_id;
};

#define MAX_DIRECT_OFFSET 256

/* Returns the place of some bytes of the frame, or nullptr if they are not in the first part of its memory. */
static __always_inline const void *find_bytes(struct __sk_buff *skb, __u64 offset, __u64 length)
{
    if (offset > MAX_DIRECT_OFFSET)
        return nullptr;
    const void *start = (const void *)(long)skb->data + offset;
    return start + length <= (const void *)(long)skb->data_end ? start : nullptr;
}

/* Copies a header, and is false if the frame is too short.  The helper is slower, but finds the bytes anywhere.
 * From Linux 6.12 on, the verifier fails if a helper is the first to write to a part of the stack. */
#define READ(skb, offset, into)                                                  \
    ({                                                                           \
        const typeof(*(into)) *found = find_bytes(skb, offset, sizeof(*(into))); \
        if (found)                                                               \
            *(into) = *found;                                                    \
        else                                                                     \
            __builtin_memset(into, 0, sizeof(*(into)));                          \
        found || bpf_skb_load_bytes(skb, offset, into, sizeof(*(into))) == 0;    \
    })

static __always_inline struct address map_ipv4(__be32 address)
{
    return (struct address){{0, 0, bpf_htonl(0xFFFF), address}};
}

static __always_inline bool is_same_address(const struct address *a, const struct address *b)
{
    return !((a->words[0] ^ b->words[0]) | (a->words[1] ^ b->words[1]) | (a->words[2] ^ b->words[2]) |
             (a->words[3] ^ b->words[3]));
}

/* Returns false for a frame without an IP packet for this interface. */
static __always_inline bool is_untagged_ip(struct __sk_buff *skb)
{
    /* A tagged frame comes again, on the interface of its VLAN.  One with VLAN 0 has only a priority, and does not. */
    if (skb->vlan_present && (skb->vlan_tci & 0x0FFF))
        return false;
    return skb->protocol == bpf_htons(ETH_P_IP) || skb->protocol == bpf_htons(ETH_P_IPV6);
}

/* Reads one address and nothing else, because most frames need no more.  The offsets are those in the IP header. */
static __always_inline bool read_address(struct __sk_buff *skb, __u32 ipv4_offset, __u32 ipv6_offset,
                                         struct address *address)
{
    if (skb->protocol == bpf_htons(ETH_P_IPV6)) /* an IPv6 packet must not pass for one of an IPv4 flow */
        return READ(skb, ETH_HLEN + ipv6_offset, address) && address->words[0] | address->words[1];
    *address = map_ipv4(0);
    return READ(skb, ETH_HLEN + ipv4_offset, &address->words[3]);
}

static __always_inline bool read_target(struct __sk_buff *skb, struct address *address)
{
    return read_address(skb, offsetof(struct iphdr, daddr), offsetof(struct ipv6hdr, daddr), address);
}

static __always_inline bool read_source(struct __sk_buff *skb, struct address *address)
{
    return read_address(skb, offsetof(struct iphdr, saddr), offsetof(struct ipv6hdr, saddr), address);
}

static __always_inline bool read_ipv4(struct __sk_buff *skb, __u32 offset, struct ip_header *ip)
{
    struct iphdr header;
    if (!READ(skb, offset, &header) || header.version != 4 || header.ihl < 5)
        return false;
    ip->source = map_ipv4(header.saddr);
    ip->target = map_ipv4(header.daddr);
    ip->protocol = header.protocol;
    ip->ttl = header.ttl;
    ip->transport = offset + 4 * header.ihl;
    ip->end = header.tot_len ? offset + bpf_ntohs(header.tot_len) : skb->len; /* 0: merged to over 64 kB */
    ip->fragment_id = header.id;
    if (header.frag_off & bpf_htons(IPV4_FRAGMENT_OFFSET))
        ip->fragment = LATER_FRAGMENT;
    else if (header.frag_off & bpf_htons(IPV4_MORE_FRAGMENTS))
        ip->fragment = FIRST_FRAGMENT;
    return true;
}

static __always_inline bool is_extension(__u8 protocol)
{
    return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING || protocol == IPPROTO_FRAGMENT ||
           protocol == IPPROTO_DSTOPTS;
}

/* Does for an IP header what `hide_from_verifier` does for a packet. */
__noinline int hide_ip_header(struct ip_header *ip)
{
    int is_valid = true;
    asm volatile("" : "+r"(is_valid) : "r"(ip) : "memory");
    return is_valid;
}

static __always_inline bool read_ipv6(struct __sk_buff *skb, __u32 offset, struct ip_header *ip)
{
    struct ipv6hdr header;
    if (!READ(skb, offset, &header) || header.version != 6)
        return false;
    __builtin_memcpy(&ip->source, &header.saddr, sizeof(ip->source));
    __builtin_memcpy(&ip->target, &header.daddr, sizeof(ip->target));
    ip->protocol = header.nexthdr;
    ip->ttl = header.hop_limit;
    ip->transport = offset + sizeof(header);
    ip->end = header.payload_len ? ip->transport + bpf_ntohs(header.payload_len) : skb->len;

    /* After too many extension headers, `protocol` is still one of them, and the packet belongs to no flow. */
    for (int i = 0; i < MAX_EXTENSION_HEADERS && is_extension(ip->protocol); i++) {
        struct extension_header extension = {};
        if (bpf_skb_load_bytes(skb, ip->transport, &extension, sizeof(extension)))
            return false;
        bool is_fragment = ip->protocol == IPPROTO_FRAGMENT;
        ip->protocol = extension.next;
        ip->transport += is_fragment ? sizeof(extension) : 8 * (extension.length + 1);
        if (is_fragment) {
            ip->fragment_id = extension.fragment_id;
            if (extension.fragment & bpf_htons(IPV6_FRAGMENT_OFFSET))
                ip->fragment = LATER_FRAGMENT;
            else if (extension.fragment & bpf_htons(IPV6_MORE_FRAGMENTS))
                ip->fragment = FIRST_FRAGMENT;
        }
        hide_ip_header(ip);
        if (ip->fragment == LATER_FRAGMENT)
            break; /* the next bytes are data, and no header */
    }
    return true;
}

static __always_inline bool read_ip(struct __sk_buff *skb, __u32 offset, bool is_ipv6, struct ip_header *ip)
{
    return is_ipv6 ? read_ipv6(skb, offset, ip) : read_ipv4(skb, offset, ip);
}

static __always_inline void set_ports(struct flow_key *key, __be16 client, __be16 vip)
{
    key->client_port = client;
    key->vip_port = vip;
}

static __always_inline enum kind read_tcp(struct __sk_buff *skb, struct packet *packet)
{
    struct tcp_header tcp;
    if (!READ(skb, packet->ip.transport, &tcp))
        return KIND_OTHER;
    set_ports(&packet->key, tcp.ports.source, tcp.ports.target);
    packet->sequence = bpf_ntohl(tcp.sequence);
    packet->acknowledged = bpf_ntohl(tcp.acknowledged);
    packet->tcp_flags = tcp.flags;
    packet->has_data = packet->ip.end > packet->ip.transport + 4 * (tcp.words >> 4);
    packet->has_options = tcp.words >> 4 > TCP_HEADER_WORDS;
    return (tcp.flags & (SYN | ACK)) == SYN ? KIND_FIRST : KIND_SEGMENT;
}

static __always_inline enum kind read_sctp(struct __sk_buff *skb, struct packet *packet)
{
    struct sctp_header sctp;
    if (!READ(skb, packet->ip.transport, &sctp))
        return KIND_OTHER;
    set_ports(&packet->key, sctp.ports.source, sctp.ports.target);
    return sctp.first_chunk == SCTP_INIT ? KIND_FIRST : KIND_SEGMENT;
}

static __always_inline enum kind read_udp(struct __sk_buff *skb, struct packet *packet)
{
    struct port_pair udp;
    if (!READ(skb, packet->ip.transport, &udp))
        return KIND_OTHER;
    set_ports(&packet->key, udp.source, udp.target);
    return KIND_DATAGRAM;
}

/* Does nothing, but the verifier must assume that it changes the whole packet.
 *
 * Each way through the headers leaves other constants in `packet`, and the verifier would check the rest of the
 * program again for each.  It does not look into a function without `static`.  Such a function cannot have `skb` as an
 * argument, because only a kernel with BTF knows that type.
 */
__noinline int hide_from_verifier(struct packet *packet)
{
    int is_valid = true;
    asm volatile("" : "+r"(is_valid) : "r"(packet) : "memory"); /* or the compiler would remove the call */
    return is_valid;
}

/* An ICMP error contains the beginning of the packet that has caused it.  That packet went from a VIP to a client. */
static __always_inline enum kind read_error(struct __sk_buff *skb, struct packet *packet)
{
    struct ip_header quoted = {};
    union {
        struct port_pair pair;
        struct icmp_header ping;
    } start;
    hide_from_verifier(packet);
    if (!read_ip(skb, packet->ip.transport + sizeof(struct icmp_header), packet->is_ipv6, &quoted))
        return KIND_OTHER;
    hide_ip_header(&quoted);
    if (quoted.fragment == LATER_FRAGMENT || !is_same_address(&quoted.source, &packet->ip.target))
        return KIND_OTHER;
    if (!READ(skb, quoted.transport, &start))
        return KIND_OTHER;
    if (quoted.protocol == packet->ip.protocol) {
        packet->key.vip_port = start.ping.identifier;
        return KIND_PONG;
    }
    if (quoted.protocol != IPPROTO_TCP && quoted.protocol != IPPROTO_UDP && quoted.protocol != IPPROTO_SCTP)
        return KIND_OTHER;
    packet->key.client = quoted.target;
    packet->key.protocol = quoted.protocol;
    set_ports(&packet->key, start.pair.target, start.pair.source);
    return KIND_ERROR;
}

static __always_inline enum kind read_icmp(struct __sk_buff *skb, struct packet *packet)
{
    struct icmp_header icmp;
    if (!READ(skb, packet->ip.transport, &icmp))
        return KIND_OTHER;
    if (icmp.type == (packet->is_ipv6 ? ICMP6_PONG : ICMP_PONG)) {
        packet->key.vip_port = icmp.identifier;
        return KIND_PONG;
    }
    if (packet->ip.fragment != WHOLE)
        return KIND_OTHER;
    if (icmp.type == (packet->is_ipv6 ? ICMP6_PING : ICMP_PING))
        return KIND_PING;
    bool is_error = packet->is_ipv6 ? icmp.type < ICMP6_PING
                                    : icmp.type == ICMP_UNREACHABLE || icmp.type == ICMP_TIME_EXCEEDED ||
                                          icmp.type == ICMP_BAD_PARAMETER;
    return is_error ? read_error(skb, packet) : KIND_OTHER;
}

static __always_inline enum kind read_transport(struct __sk_buff *skb, struct packet *packet)
{
    if (packet->ip.fragment == LATER_FRAGMENT)
        return KIND_OTHER;
    switch (packet->ip.protocol) {
    case IPPROTO_TCP:
        return read_tcp(skb, packet);
    case IPPROTO_UDP:
        return read_udp(skb, packet);
    case IPPROTO_SCTP:
        return read_sctp(skb, packet);
    }
    return packet->ip.protocol == (packet->is_ipv6 ? IPPROTO_ICMPV6 : IPPROTO_ICMP) ? read_icmp(skb, packet)
                                                                                    : KIND_OTHER;
}

/* Reads a packet as one from a client to a VIP.  Returns false if it has no valid IP header. */
static __noinline bool read_packet(struct __sk_buff *skb, struct packet *packet)
{
    packet->is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6);
    if (!read_ip(skb, ETH_HLEN, packet->is_ipv6, &packet->ip))
        return false;
    packet->key.client = packet->ip.source;
    packet->key.vip = packet->ip.target;
    packet->key.protocol = packet->ip.protocol;
    packet->kind = read_transport(skb, packet);
    return hide_from_verifier(packet);
}

/* Makes the key of a packet that a VIP sends equal to that of the client's packets. */
static __always_inline void turn_key(struct packet *packet)
{
    packet->key.client = packet->ip.target;
    packet->key.vip = packet->ip.source;
    set_ports(&packet->key, packet->key.vip_port, packet->key.client_port);
}
