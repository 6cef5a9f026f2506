/* Forwards a frame to another node: changes its MAC addresses, puts a signal into its TTL (shared.h), and sends it
 * out of the interface on which it has arrived. */
#pragma once

#include "flows.h"
#include "peers.h"

static __noinline void set_ttl(struct frame *frame, __u8 ttl)
{
    struct __sk_buff *skb = frame->skb;
    if (frame->packet.is_ipv6) {
        /* Some network cards deliver a sum of the whole packet, which would be wrong afterwards. */
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, hop_limit), &ttl, 1, BPF_F_RECOMPUTE_CSUM);
    } else {
        /* The two changes cancel each other in that sum. */
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, ttl), &ttl, 1, 0);
        bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), bpf_htons(frame->packet.ip.ttl << 8),
                            bpf_htons(ttl << 8), sizeof(__be16));
    }
    frame->packet.ip.ttl = ttl;
}

/* The source is the MAC address to which the frame has come.  So the switch learns nothing wrong, and a returned
 * frame comes from the address to which it was sent.  Returns false if the kernel has no memory for the change. */
static __always_inline bool readdress(struct frame *frame, const __u8 *mac)
{
    struct mac addresses[2];
    __builtin_memcpy(&addresses[0], mac, ETH_ALEN);
    __builtin_memcpy(&addresses[1], frame->ethernet.h_dest, ETH_ALEN);
    if (frame->skb->vlan_present) /* a priority tag; not all switches accept one from a host */
        bpf_skb_vlan_pop(frame->skb);
    return bpf_skb_store_bytes(frame->skb, 0, addresses, sizeof(addresses), 0) == 0;
}

static __always_inline int send_to(struct frame *frame, const __u8 *mac, __u8 ttl)
{
    if (!readdress(frame, mac))
        return DROP;
    set_ttl(frame, ttl);
    return bpf_redirect(frame->link->interface, 0);
}

static __always_inline int return_to_sender(struct frame *frame, node_t sender, enum signal signal)
{
    return send_to(frame, find_return_address(frame, sender), signal);
}

/* Tells the sender that this node serves the packet.  Returns false if the frame is no longer of use. */
static __always_inline bool confirm(struct frame *frame, node_t sender)
{
    if (readdress(frame, find_return_address(frame, sender))) {
        set_ttl(frame, SIGNAL_TESTED);
        bpf_clone_redirect(frame->skb, frame->link->interface, 0);
    }
    return bpf_skb_store_bytes(frame->skb, 0, &frame->ethernet, 2 * ETH_ALEN, 0) == 0;
}

/* The later fragments have no ports, so they can only follow the first one.  Returns false if there is no room.
 * It is not `static`, so that the verifier checks it only once. */
__noinline int store_fragments(const struct ip_header *ip, node_t node, __u32 expires)
{
    if (!ip)
        return false;
    struct flow_key key = make_fragment_key(ip);
    struct flow way = {.node = node, .expires = expires};
    return bpf_map_update_elem(&fragments, &key, &way, BPF_ANY) == 0;
}

static __always_inline int send_to_peer(struct frame *frame, node_t node, struct peer *peer, enum signal signal)
{
    if (frame->packet.ip.fragment == FIRST_FRAGMENT &&
        !store_fragments(&frame->packet.ip, node, after(frame, FRAGMENT_TIME)))
        frame->counters->fragments_full++;
    if (!readdress(frame, peer->mac))
        return DROP;
    if (begin_test(frame, peer)) {
        set_ttl(frame, SIGNAL_TEST);
        bpf_clone_redirect(frame->skb, frame->link->interface, 0);
    }
    set_ttl(frame, signal);
    return bpf_redirect(frame->link->interface, 0);
}
