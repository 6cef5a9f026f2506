/* Keeps a copy of a UDP datagram, its *spare*, while this node searches the peers for the datagram's flow.
 *
 * A peer may lose the frame.  A TCP client would retransmit, but nobody retransmits a datagram.  A BPF program has
 * no timer and no queue, so the copy goes to the speaker, which returns it after 0.1 s (../../spares.py).  Nearly
 * always, the search has ended by then, and the spare is dropped.  Otherwise it counts as the peer's NO, the signal
 * that the peer does not have the flow, and the search goes on.
 *
 *     program --- loopback, SPARE_ETHER_TYPE ---> speaker --- egress of the interface ---> its ingress
 */
#pragma once

#include "hash.h"
#include "leads.h"
#include "send.h"

#define LOOPBACK 1
#define UDP_HEADER 8
#define HASHED_WORDS 6
#define SPARE_TIME 10 /* seconds for which a late NO is recognized */

/* The place of the source MAC address tells the speaker how to return a spare. */
struct spare_label {
    __be16 ether_type;
    __be16 hook[2];
    __be16 spare_ether_type;
};

/* Returns true if each node that could be asked would say yes or no, and a speaker would return the spare. */
static __always_inline bool uses_spares(const struct frame *frame)
{
    if (frame->packet.kind != KIND_DATAGRAM || frame->now > frame->settings->speaker_until)
        return false;
    const struct order *order = bpf_map_lookup_elem(&orders, &frame->link->interface);
    return order && order->confirms;
}

/* Tells the datagrams of a flow apart.  The checksum cannot do that, because a network card may fill it in later. */
static __noinline __u64 hash_datagram(const struct frame *frame)
{
    const struct ip_header *ip = &frame->packet.ip;
    __u32 words[HASHED_WORDS] = {};
    __u32 data = ip->transport + UDP_HEADER;
    __u64 length = ip->end > data ? ip->end - data : 0;
    /* Older verifiers learn nothing from a test for 0, so this tests the place of the last byte. */
    __u64 last = (length < sizeof(words) ? length : sizeof(words)) - 1;
    asm volatile("" : "+r"(last));
    if (last < sizeof(words))
        bpf_skb_load_bytes(frame->skb, data, words, last + 1);
    __u32 of_datagram = hash_words(words, HASHED_WORDS) ^ ip->fragment_id ^ length << 16;
    return (__u64)hash_flow(&frame->packet.key, frame->packet.is_ipv6, false) << 32 | of_datagram;
}

static __always_inline struct spare *find_spare(const struct frame *frame)
{
    struct spare *spare = bpf_map_lookup_elem(&spares, &frame->datagram);
    return spare && frame->second - spare->second <= SPARE_TIME ? spare : nullptr;
}

/* Notes that no other node has the datagram any more.  Returns false if that was known, so this frame is one
 * too many. */
static __always_inline bool stop_waiting(struct spare *spare)
{
    if ((__s32)spare->waiting <= 0)
        return false;
    __sync_fetch_and_add(&spare->waiting, -1);
    return true;
}

/* Notes that the datagram goes to a node.  Returns nullptr if there is no room. */
static __always_inline struct spare *begin_waiting(const struct frame *frame, node_t node)
{
    struct spare *spare = bpf_map_lookup_elem(&spares, &frame->datagram);
    if (!spare || (!frame->has_spare && frame->second - spare->second > 1)) {
        struct spare fresh;
        __builtin_memset(&fresh, 0, sizeof(fresh));
        bpf_map_update_elem(&spares, &frame->datagram, &fresh, BPF_ANY);
        spare = bpf_map_lookup_elem(&spares, &frame->datagram);
    }
    if (spare) {
        spare->asked = node;
        spare->second = frame->second;
        __sync_fetch_and_add(&spare->waiting, 1);
    }
    return spare;
}

/* Gives the speaker a copy of the frame.  Afterwards, the frame needs new MAC addresses and a new TTL. */
static __always_inline void send_spare(struct frame *frame)
{
    struct __sk_buff *skb = frame->skb;
    __be16 ether_type = frame->ethernet.h_proto;
    __u32 hook = skb->ifindex;
    struct spare_label label = {ether_type, {bpf_htons(hook >> 16), bpf_htons(hook)}, bpf_htons(SPARE_ETHER_TYPE)};
    if (!readdress(frame, frame->link->mac))
        return;
    set_ttl(frame, SIGNAL_NO_LAST);
    if (bpf_skb_store_bytes(skb, ETH_ALEN, &label, sizeof(label), 0) == 0)
        bpf_clone_redirect(skb, LOOPBACK, BPF_F_INGRESS);
    bpf_skb_store_bytes(skb, 2 * ETH_ALEN, &ether_type, sizeof(ether_type), 0);
}

/* A spare returns in a frame from this node to itself. */
static __always_inline bool is_spare(const struct frame *frame)
{
    const __u8 *own = frame->link->mac;
    return frame->packet.kind == KIND_DATAGRAM && frame->packet.ip.ttl == SIGNAL_NO_LAST &&
           is_same_mac(frame->ethernet.h_source, own) && is_same_mac(frame->ethernet.h_dest, own);
}

/* Takes a datagram back that a search has sent away: its spare if `sender` is 0, and otherwise a NO.
 * Returns the node that does not have the flow, or 0 if the search has ended already. */
static __always_inline node_t take_back(struct frame *frame, node_t sender)
{
    struct spare *spare = find_spare(frame);
    if (!spare)
        return sender;
    if (!stop_waiting(spare))
        return 0;
    frame->has_spare = sender != 0;
    spare->has_timed_out |= !sender;
    frame->counters->rescued += !sender;
    return sender ? sender : spare->asked;
}

/* Applies the yes of a node.  `flow`: the result of `find_flow`. */
static __always_inline void note_confirmed(struct frame *frame, struct flow *flow, node_t sender)
{
    struct spare *spare = find_spare(frame);
    /* A slow node confirms only after this node has begun to serve the flow. */
    if (spare && (stop_waiting(spare) || (spare->has_timed_out && is_provisional(flow))))
        set_lead(frame, as_lead(flow) || is_provisional(flow) ? flow : nullptr, sender);
}

/* Returns true if a node has not replied in the search for this datagram. */
static __always_inline bool has_timed_out(const struct frame *frame)
{
    const struct spare *spare = find_spare(frame);
    return spare && spare->has_timed_out;
}
