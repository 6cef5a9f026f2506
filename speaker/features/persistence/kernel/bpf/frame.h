/* The context of one run of the program: the parsed packet, the settings, and the entries of its VIP and port. */
#pragma once

#include <linux/if_packet.h>
#include <linux/pkt_cls.h>

#include "packet.h"

#define SECOND 1000000000ULL

/* The next program gets the frame, and after it the kernel. */
#define GO_ON TC_ACT_UNSPEC
#define SKIP_PLUGIN TC_ACT_OK
#define DROP TC_ACT_SHOT

struct frame {
    struct packet packet;
    struct __sk_buff *skb;
    const struct settings *settings;
    struct limits *limits;
    struct counters *counters;
    __u64 now;    /* CLOCK_MONOTONIC in nanoseconds, some milliseconds exact */
    __u32 second; /* the same in seconds */

    /* A packet of a flow that this node serves does not need these. */
    struct ethhdr ethernet;
    bool has_spare; /* the speaker holds a copy of this datagram (spares.h) */
    __u64 datagram; /* the key of its spare */
    const struct link *link;
    const struct vip *vip;
    struct port *port; /* nullptr if the port has no entry */
};

/* Fills in the packet, the settings and the time.  Returns false if the program must leave the frame alone. */
static __always_inline bool open_frame(struct frame *frame, struct __sk_buff *skb)
{
    const __u64 *lease_ends = only_entry(&lease);
    frame->skb = skb;
    frame->settings = only_entry(&settings);
    frame->limits = only_entry(&limits);
    frame->counters = only_entry(&counters);
    if (!lease_ends || !frame->settings || !frame->limits || !frame->counters)
        return false;

    frame->now = bpf_ktime_get_coarse_ns();
    frame->second = frame->now / SECOND;
    /* No speaker has run for minutes.  By now, the VIPs may belong to other software. */
    if (frame->now > *lease_ends)
        return false;
    return read_packet(skb, &frame->packet);
}

/* Fills in `ethernet` and `link`.  Returns false if the interface is no longer one of a LAN. */
static __always_inline bool find_link(struct frame *frame)
{
    __u32 hook = frame->skb->ifindex;
    frame->link = bpf_map_lookup_elem(&links, &hook);
    return frame->link && bpf_skb_load_bytes(frame->skb, 0, &frame->ethernet, sizeof(frame->ethernet)) == 0;
}

static __always_inline struct port *find_port(const struct flow_key *flow)
{
    struct port_key key = {.vip = flow->vip, .port = flow->vip_port, .protocol = flow->protocol};
    return bpf_map_lookup_elem(&ports, &key);
}

static __always_inline bool is_same_mac(const __u8 *a, const __u8 *b)
{
    const __u16 *x = (const __u16 *)a, *y = (const __u16 *)b;
    return !((x[0] ^ y[0]) | (x[1] ^ y[1]) | (x[2] ^ y[2]));
}

static __always_inline bool is_for_this_node(const struct frame *frame)
{
    /* At the port of a bridge, the kernel has not yet compared the address with that of the bridge. */
    return frame->skb->pkt_type == PACKET_HOST || is_same_mac(frame->ethernet.h_dest, frame->link->mac);
}

static __always_inline bool is_udp(const struct frame *frame)
{
    return frame->packet.key.protocol == IPPROTO_UDP;
}

/* Returns false for a TTL that can only be a client's. */
static __always_inline bool may_be_signal(__u8 ttl)
{
    return ttl <= SIGNAL_CONFIRM;
}

static __always_inline bool is_question(__u8 signal)
{
    return signal == SIGNAL_ASK || signal == SIGNAL_ASK_LAST || signal == SIGNAL_CONFIRM;
}

/* Counts an event and returns true, unless there have been too many.  `paid_until`: the time at which all earlier
 * events are within the rate (the generic cell rate algorithm). */
static __always_inline bool is_within_rate(__u64 *paid_until, const struct rate *rate, __u64 now)
{
    if (*paid_until < now)
        *paid_until = now;
    if (*paid_until - now + rate->interval > rate->burst)
        return false;
    __sync_fetch_and_add(paid_until, rate->interval);
    return true;
}
