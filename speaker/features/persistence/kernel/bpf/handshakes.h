/* Counts the clients' SYNs for each port that the speaker watches, and those that are accepted.
 *
 * If the two numbers drift apart, the speaker asks its peers for a test.  A SYN is accepted when its SYN-ACK leaves.
 * A network plugin may hide that, so the client's next packet counts, too.  Open connections never come here.
 */
#pragma once

#include "flows.h"
#include "peers.h"

/* Returns NULL if the port is not watched.  While two programs run, each would see only a part of a handshake. */
static __always_inline struct handshakes *find_handshakes(const struct frame *frame)
{
    const struct flow_key *flow = &frame->packet.key;
    struct port_key key = {.vip = flow->vip, .port = flow->vip_port, .protocol = flow->protocol};
    return frame->settings->mode == MODE_ACTIVE ? bpf_map_lookup_elem(&handshakes, &key) : NULL;
}

/* Counts a SYN that this node serves.  Returns the flag for its entry in `recent`, or 0. */
static __noinline __u16 count_syn(const struct frame *frame)
{
    struct handshakes *counts = find_handshakes(frame);
    /* The speakers' test SYNs have no TCP options.  If they counted, one failed test would cause the next. */
    if (!counts || (!frame->packet.has_options && find_member(frame->ethernet.h_source)))
        return 0;
    __sync_fetch_and_add(&counts->syns, 1);
    /* A client that repeats its SYN has not got the SYN-ACK: a switch or firewall may drop the node's replies. */
    const struct flow *earlier = find_in(&recent, &frame->packet.key, frame);
    bool was_reply_lost = earlier && earlier->flags & FLOW_AFTER_SYN && earlier->flags & FLOW_ANSWERED;
    return was_reply_lost ? 0 : FLOW_COUNTED;
}

/* Counts the SYN of an entry in `recent` as accepted, once. */
static __noinline void count_accepted(const struct frame *frame, struct flow *opening)
{
    if (!opening || !(opening->flags & FLOW_COUNTED))
        return;
    clear_flags(opening, FLOW_COUNTED);
    struct handshakes *counts = find_handshakes(frame);
    if (counts)
        __sync_fetch_and_add(&counts->accepted, 1);
}
