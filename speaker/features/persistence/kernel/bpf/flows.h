/* The tables of flows.  An entry says that this node serves the flow, or names the node that does. */
#pragma once

#include <linux/errno.h>

#include "frame.h"

/* Seconds without a packet after which a flow is forgotten.  Those for UDP and SCTP are conntrack's. */
enum lifetime {
    OPENING_TIME = 3,
    CLOSED_TIME = 10,
    ONE_FIN_TIME = 120, /* after the client's FIN, if the server's FIN would not be seen */
    SCTP_TIME = 210,
    DATAGRAM_TIME = 30,
    STREAM_TIME = 120,
    MOVED_TIME = 120,
    FRAGMENT_TIME = 2,
    AFFINITY_TIME = 10800, /* the default of Kubernetes */
    DOUBT_TIME = 10,
};

static __always_inline __u32 after(const struct frame *frame, enum lifetime seconds)
{
    return frame->second + seconds + frame->settings->extra_time;
}

/* The speaker deletes expired entries only now and then. */
static __always_inline struct flow *find_in(void *map, const struct flow_key *key, const struct frame *frame)
{
    struct flow *flow = bpf_map_lookup_elem(map, key);
    return flow && flow->expires >= frame->second ? flow : nullptr;
}

/* Returns the overflow table of the key's protocol, if the speaker has added it. */
static __always_inline void *find_more(const struct flow_key *key)
{
    __u32 slot = key->protocol == IPPROTO_UDP;
    return bpf_map_lookup_elem(&overflow, &slot);
}

/* UDP has tables of its own, so that a busy DNS Service displaces no connection. */
static __always_inline struct flow *find_flow(const struct frame *frame)
{
    const struct flow_key *key = &frame->packet.key;
    struct flow *flow = is_udp(frame) ? find_in(&streams, key, frame) : find_in(&connections, key, frame);
    if (flow)
        return flow;
    void *more = find_more(key);
    return more ? find_in(more, key, frame) : nullptr;
}

/* Returns 0, or a negative error.  `how`: BPF_ANY replaces an entry, and BPF_NOEXIST leaves it. */
static __noinline long store_flow(const struct flow_key *key, const void *flow, __u64 how)
{
    void *more = find_more(key);
    /* A flow must not be in both tables, or the older entry would return when the newer one expires. */
    if (more && bpf_map_lookup_elem(more, key))
        return bpf_map_update_elem(more, key, flow, how);
    void *first = key->protocol == IPPROTO_UDP ? (void *)&streams : &connections;
    int error = bpf_map_update_elem(first, key, flow, how);
    return error && error != -EEXIST && more ? bpf_map_update_elem(more, key, flow, how) : error;
}

static __noinline void forget_flow(const struct flow_key *key)
{
    void *more = find_more(key);
    if (more)
        bpf_map_delete_elem(more, key);
    bpf_map_delete_elem(key->protocol == IPPROTO_UDP ? (void *)&streams : &connections, key);
}

/* Adds the frame's flow.  If there is no room, counts that in `full`, and returns false. */
static __always_inline bool add_flow(struct frame *frame, const struct flow *flow, __u64 *full)
{
    bool has_room = store_flow(&frame->packet.key, flow, BPF_ANY) == 0;
    frame->counters->added += has_room;
    *full += !has_room;
    return has_room;
}

/* The client's packets and the server's come on different CPUs, so flags change in one atomic step.  The smallest
 * unit for that has four bytes: `repeats` and `flags`. */
#define FLAGS_SHIFT 16
static_assert(__builtin_offsetof(struct flow, flags) % 4 == FLAGS_SHIFT / 8, "`flags` is the upper half of a word");

static __always_inline void set_flags(struct flow *flow, __u16 flags)
{
    if ((flow->flags & flags) != flags)
        __sync_fetch_and_or((__u32 *)(void *)&flow->repeats, (__u32)flags << FLAGS_SHIFT);
}

static __always_inline void clear_flags(struct flow *flow, __u16 flags)
{
    if (flow->flags & flags)
        __sync_fetch_and_and((__u32 *)(void *)&flow->repeats, ~((__u32)flags << FLAGS_SHIFT));
}

static __always_inline bool is_provisional(const struct flow *flow)
{
    return flow && !flow->node && flow->flags & FLOW_PROVISIONAL;
}

/* Returns true for a while after a table was full: an unknown connection may then be this node's own. */
static __always_inline bool is_in_doubt(const struct frame *frame)
{
    return frame->now < frame->limits->full_until || frame->now < frame->limits->flood_until;
}

/* Returns the key that all fragments of a packet have. */
static __always_inline struct flow_key make_fragment_key(const struct ip_header *ip)
{
    return (struct flow_key){
        .client = ip->source,
        .vip = ip->target,
        .client_port = ip->fragment_id >> 16,
        .vip_port = ip->fragment_id,
    };
}
