/* A *lead* is the cached result of a search: the node to which this node has last forwarded a flow.
 *
 * A node that has a TCP flow sends no confirmation, and neither does one that has lost the frame.  So a lead can be
 * wrong, and repeated retransmissions of the client start a new search.
 */
#pragma once

#include "flows.h"
#include "peers.h"

#define SMALL_PACKET 576 /* bytes; each link carries so many (RFC 791) */
#define REPEATS_UNTIL_DOUBT 2
#define REPEATS_UNTIL_END 5

/* An entry of `connections` or `streams` whose `node` is not 0.  Earlier releases read only the first two fields. */
struct lead {
    node_t node;    /* the node that got the last packet */
    __u32 expires;
    __u32 since;    /* the time at which the client has first sent the segment in `sequence` */
    __u32 sequence; /* of the client's last large segment */
    __u16 version;  /* of the order in which the last round of the search has begun */
    /* 1 if this round may have missed a node, or for UDP if the node has not confirmed the flow.  The byte overlaps
     * a flag of `struct flow` that means nothing here. */
    __u8 is_stale;
    __u8 repeats;   /* how often the client has sent that segment again */
};
static_assert(sizeof(struct lead) == sizeof(struct flow), "both are in the same tables");

static __always_inline struct lead *as_lead(struct flow *flow)
{
    return flow && flow->node ? (struct lead *)flow : nullptr;
}

/* Adds a lead, unless another CPU has just begun to serve the flow.  Returns nullptr if there is no lead afterwards. */
static __noinline struct lead *add_lead(struct frame *frame, node_t node)
{
    struct lead lead = {.node = node, .expires = after(frame, MOVED_TIME), .since = frame->second};
    lead.sequence = frame->packet.sequence;
    int error = store_flow(&frame->packet.key, &lead, BPF_NOEXIST);
    if (error == -EEXIST) {
        struct flow *flow = find_flow(frame);
        if (flow)
            return as_lead(flow);
        error = store_flow(&frame->packet.key, &lead, BPF_ANY); /* the entry has expired */
    }
    frame->counters->added += !error;
    frame->counters->moved_full += !!error;
    return as_lead(find_flow(frame));
}

/* Notes that the flow's packets go to a node from now on.  `flow`: the result of `find_flow`. */
static __always_inline struct lead *set_lead(struct frame *frame, struct flow *flow, node_t node)
{
    struct lead *lead = as_lead(flow);
    if (!lead) {
        if (flow) /* this node has had the flow, but cannot serve it any more */
            forget_flow(&frame->packet.key);
        return add_lead(frame, node);
    }
    lead->node = node;
    lead->expires = after(frame, MOVED_TIME);
    return lead;
}

/* Returns how often the client has repeated a large segment.  A node with a small MTU may swallow it. */
static __always_inline __u8 count_repeats(const struct frame *frame, struct lead *lead)
{
    const struct packet *packet = &frame->packet;
    if (!packet->has_data || packet->ip.end <= ETH_HLEN + SMALL_PACKET)
        return 0;
    if (packet->sequence != lead->sequence) {
        lead->sequence = packet->sequence;
        lead->since = frame->second;
        lead->repeats = 0;
    } else if (lead->repeats < REPEATS_UNTIL_END) {
        lead->repeats++;
    }
    return lead->repeats;
}

/* Returns true if the client has retransmitted for too long.  It doubles its pauses, so by now it has also tried
 * once after `connection_wait`. */
static __always_inline bool has_waited_in_vain(const struct frame *frame, const struct lead *lead)
{
    return lead->repeats >= REPEATS_UNTIL_END && frame->second - lead->since > 2 * frame->settings->connection_wait;
}
