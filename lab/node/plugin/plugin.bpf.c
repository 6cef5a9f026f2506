/* Translates packets for VIPs to backends, as an eBPF network plugin does.  __init__.py says what it imitates.
 *
 *   backend on this node       ingress   client -> VIP      becomes   client -> backend
 *                              egress    backend -> client  becomes   VIP -> client
 *   backend on another node    ingress   client -> VIP      becomes   node -> backend, and leaves again
 *                              ingress   backend -> node    becomes   VIP -> client, and leaves again
 */
#include <stddef.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

enum {
    MAX_BACKENDS = 16,
    FIRST_NAT_PORT = 1024, /* below the ports that the node's own sockets choose */
    NAT_PORTS = 32768 - FIRST_NAT_PORT,
    NAT_ATTEMPTS = 32,
    FORWARDED_PER_SECOND = 200000, /* so that no mistake in a test can flood the machine */
    IS_FRAGMENT = 0x3FFF,          /* "more fragments" and the offset, in the IPv4 header */
    NANOSECONDS = 1000000000,
};

enum hook { INGRESS, EGRESS };

/* An IPv6 address, or an IPv4 address as ::ffff:a.b.c.d. */
struct address {
    __be32 words[4];
};

/* The next three structures are also in kernel.py. */
struct service_key {
    struct address vip;
    __be16 port;
    __u16 protocol;
};

struct backend {
    struct address address;
    __be16 port;
    __u16 is_remote;
};

struct service {
    struct address node; /* the source of packets to other nodes */
    __u32 interface;     /* the interface that leads to them */
    __u32 count;
    struct backend backends[MAX_BACKENDS];
};

struct tuple {
    struct address source, target;
    __be16 source_port, target_port;
};

struct flow_key {
    struct tuple tuple;
    __u16 protocol;
    __u16 hook;
};

struct translation {
    struct tuple tuple;
    __u32 interface; /* the packet leaves through this one; 0: it goes on where it is */
};

struct packet {
    struct flow_key key;
    __u32 transport; /* offset of the TCP or UDP header */
    bool is_ipv4;
    bool may_begin; /* a SYN, or any UDP packet */
};

struct window {
    __u64 second;
    __u64 packets;
};

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 65536);
    __type(key, struct service_key);
    __type(value, struct service);
} services SEC(".maps");

/* Two entries for each flow, one for each direction.  New flows push the oldest ones out. */
struct {
    __uint(type, BPF_MAP_TYPE_LRU_HASH);
    __uint(max_entries, 65536);
    __type(key, struct flow_key);
    __type(value, struct translation);
} flows SEC(".maps");

struct {
    __uint(type, BPF_MAP_TYPE_ARRAY);
    __uint(max_entries, 1);
    __type(key, __u32);
    __type(value, struct window);
} forwarded SEC(".maps");

/* ------------------------------------------------------------------------------------------- reading */

static __always_inline bool read_ipv4(struct __sk_buff *skb, struct packet *packet)
{
    struct iphdr ip;
    if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)))
        return false;
    packet->key.tuple.source = (struct address){{0, 0, bpf_htonl(0xFFFF), ip.saddr}};
    packet->key.tuple.target = (struct address){{0, 0, bpf_htonl(0xFFFF), ip.daddr}};
    packet->key.protocol = ip.protocol;
    packet->transport = ETH_HLEN + sizeof(ip);
    packet->is_ipv4 = true;
    return ip.ihl * 4 == sizeof(ip) && !(ip.frag_off & bpf_htons(IS_FRAGMENT));
}

static __always_inline bool read_ipv6(struct __sk_buff *skb, struct packet *packet)
{
    struct ipv6hdr ip;
    if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)))
        return false;
    __builtin_memcpy(&packet->key.tuple.source, &ip.saddr, sizeof(struct address));
    __builtin_memcpy(&packet->key.tuple.target, &ip.daddr, sizeof(struct address));
    packet->key.protocol = ip.nexthdr;
    packet->transport = ETH_HLEN + sizeof(ip);
    return true;
}

/* Returns false unless the frame has a TCP or UDP packet. */
static __always_inline bool read_packet(struct __sk_buff *skb, struct packet *packet)
{
    bool is_ip = (skb->protocol == bpf_htons(ETH_P_IP) && read_ipv4(skb, packet)) ||
                 (skb->protocol == bpf_htons(ETH_P_IPV6) && read_ipv6(skb, packet));
    if (!is_ip)
        return false;
    if (packet->key.protocol == IPPROTO_TCP) {
        struct tcphdr tcp;
        if (bpf_skb_load_bytes(skb, packet->transport, &tcp, sizeof(tcp)))
            return false;
        packet->key.tuple.source_port = tcp.source;
        packet->key.tuple.target_port = tcp.dest;
        packet->may_begin = tcp.syn && !tcp.ack;
        return true;
    }
    struct udphdr udp;
    if (packet->key.protocol != IPPROTO_UDP || bpf_skb_load_bytes(skb, packet->transport, &udp, sizeof(udp)))
        return false;
    packet->key.tuple.source_port = udp.source;
    packet->key.tuple.target_port = udp.dest;
    packet->may_begin = true;
    return true;
}

/* ------------------------------------------------------------------------------------------- writing */

/* Gives the packet other addresses and ports, and corrects its checksums. */
static __always_inline void rewrite(struct __sk_buff *skb, struct packet *packet, struct tuple *new)
{
    struct tuple *old = &packet->key.tuple;
    bool is_udp = packet->key.protocol == IPPROTO_UDP;
    __u32 checksum = packet->transport + (is_udp ? offsetof(struct udphdr, check) : offsetof(struct tcphdr, check));
    __u64 flags = is_udp ? BPF_F_MARK_MANGLED_0 : 0; /* in UDP, 0 means that there is no checksum */
    __u32 addresses = 2 * sizeof(struct address);
    __u32 difference = bpf_csum_diff((__be32 *)old, addresses, (__be32 *)new, addresses, 0);

    bpf_l4_csum_replace(skb, checksum, 0, difference, flags | BPF_F_PSEUDO_HDR);
    bpf_l4_csum_replace(skb, checksum, old->source_port, new->source_port, flags | sizeof(__be16));
    bpf_l4_csum_replace(skb, checksum, old->target_port, new->target_port, flags | sizeof(__be16));
    bpf_skb_store_bytes(skb, packet->transport, &new->source_port, 2 * sizeof(__be16), 0);
    if (packet->is_ipv4) {
        __be32 both[] = {new->source.words[3], new->target.words[3]};
        bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), 0, difference, 0);
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, saddr), both, sizeof(both), 0);
    } else {
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), new, addresses, 0);
    }
}

static __always_inline bool may_forward(void)
{
    __u32 only = 0;
    struct window *window = bpf_map_lookup_elem(&forwarded, &only);
    if (!window)
        return false;
    __u64 second = bpf_ktime_get_ns() / NANOSECONDS;
    if (window->second != second)
        *window = (struct window){.second = second};
    return ++window->packets <= FORWARDED_PER_SECOND;
}

static __always_inline int translate(struct __sk_buff *skb, struct packet *packet, struct translation *how)
{
    rewrite(skb, packet, &how->tuple);
    if (!how->interface)
        return TC_ACT_OK;
    return may_forward() ? bpf_redirect_neigh(how->interface, nullptr, 0, 0) : TC_ACT_SHOT;
}

/* --------------------------------------------------------------------------------------------- flows */

static __always_inline struct tuple reverse(const struct tuple *tuple)
{
    return (struct tuple){tuple->target, tuple->source, tuple->target_port, tuple->source_port};
}

static __always_inline bool is_same(const struct address *one, const struct address *other)
{
    return !((one->words[0] ^ other->words[0]) | (one->words[1] ^ other->words[1]) |
             (one->words[2] ^ other->words[2]) | (one->words[3] ^ other->words[3]));
}

static __always_inline bool has_backend(const struct service *service, const struct tuple *to_backend)
{
    for (__u32 i = 0; i < MAX_BACKENDS && i < service->count; i++) {
        const struct backend *backend = &service->backends[i];
        if (backend->port == to_backend->target_port && is_same(&backend->address, &to_backend->target))
            return true;
    }
    return false;
}

/* Chooses a free source port for a flow to another node, and adds the way back.  Returns false if it finds none. */
static __always_inline bool reserve_port(struct flow_key *answer, struct translation *back)
{
    for (int attempt = 0; attempt < NAT_ATTEMPTS; attempt++) {
        answer->tuple.target_port = bpf_htons(FIRST_NAT_PORT + bpf_get_prandom_u32() % NAT_PORTS);
        if (!bpf_map_update_elem(&flows, answer, back, BPF_NOEXIST))
            return true;
    }
    return false;
}

/* Gives a flow to a random backend.  Returns its translation, or nullptr if it cannot be served. */
static __always_inline struct translation *add_flow(struct __sk_buff *skb, struct packet *packet,
                                                    const struct service *service)
{
    if (!service->count)
        return nullptr;
    const struct backend *backend = &service->backends[(bpf_get_prandom_u32() % service->count) % MAX_BACKENDS];
    struct translation there = {.tuple = packet->key.tuple};
    struct translation back = {.tuple = reverse(&packet->key.tuple)};
    there.tuple.target = backend->address;
    there.tuple.target_port = backend->port;
    struct flow_key answer = {.tuple = reverse(&there.tuple), .protocol = packet->key.protocol, .hook = EGRESS};

    if (backend->is_remote) { /* its answers must come back through this node */
        answer.hook = INGRESS;
        answer.tuple.target = service->node;
        back.interface = skb->ifindex;
        if (!reserve_port(&answer, &back))
            return nullptr;
        there.tuple = reverse(&answer.tuple);
        there.interface = service->interface;
    } else {
        bpf_map_update_elem(&flows, &answer, &back, BPF_ANY);
    }
    bpf_map_update_elem(&flows, &packet->key, &there, BPF_ANY);
    return bpf_map_lookup_elem(&flows, &packet->key);
}

/* ------------------------------------------------------------------------------------------ programs */

SEC("tc") int from_netdev(struct __sk_buff *skb)
{
    struct packet packet = {.key.hook = INGRESS};
    /* As Cilium does, it serves a frame whatever its MAC address.  A switch may have flooded it. */
    if (!read_packet(skb, &packet))
        return TC_ACT_OK;
    struct service_key port = {packet.key.tuple.target, packet.key.tuple.target_port, packet.key.protocol};
    struct service *service = bpf_map_lookup_elem(&services, &port);
    struct translation *known = bpf_map_lookup_elem(&flows, &packet.key);
    if (!service && known) /* the answer of a backend on another node */
        return translate(skb, &packet, known);
    if (!service) {
        struct service_key wildcard = {.vip = port.vip};
        return bpf_map_lookup_elem(&services, &wildcard) ? TC_ACT_SHOT : TC_ACT_OK;
    }

    /* An open TCP connection stays with a backend that is no longer ready.  Other flows leave it. */
    if (!known || (packet.may_begin && !has_backend(service, &known->tuple)))
        known = add_flow(skb, &packet, service);
    return known ? translate(skb, &packet, known) : TC_ACT_SHOT;
}

SEC("tc") int to_netdev(struct __sk_buff *skb)
{
    struct packet packet = {.key.hook = EGRESS};
    if (!read_packet(skb, &packet))
        return TC_ACT_OK;
    struct translation *known = bpf_map_lookup_elem(&flows, &packet.key);
    return known ? translate(skb, &packet, known) : TC_ACT_OK;
}

char licence[] SEC("license") = "Apache-2.0";
