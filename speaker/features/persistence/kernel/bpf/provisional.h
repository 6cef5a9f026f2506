/* Gives a UDP flow back to its node after a hiccup.
 *
 * A datagram cannot wait for a silent node, so another node serves its flow as a new one.  That flow is *provisional*.
 * As soon as no peer is silent, this node searches again with the flow's next datagram (search.h).  If a peer confirms,
 * the flow has its former pod and source address again.  If all say no, the flow was new or its node is dead, and it
 * stays here for good.
 *
 * Two nodes can have an entry for one flow, if the flow has left one of them unnoticed.  That entry is idle, so an idle
 * entry that may be outdated becomes provisional, too: in `doubt_idle_flow`, and when it comes from conntrack
 * (../flows.py).
 */
#pragma once

#include "search.h"

/* Returns true if this node has not seen a UDP flow for so long that the node may have counted as dead meanwhile. */
static __always_inline bool is_long_idle(const struct frame *frame, const struct flow *flow)
{
    if (frame->packet.kind != KIND_DATAGRAM)
        return false;
    return (__s32)(find_expiry(frame, flow) - flow->expires) >= (__s32)frame->settings->connection_wait;
}

/* Handles a question for a flow that may have gone to another node.  If that node is silent now, the search has
 * skipped it, and must not end here for good. */
static __noinline void doubt_idle_flow(const struct frame *frame, struct flow *flow)
{
    if (flow && !flow->node && is_long_idle(frame, flow) && has_silent_peer(frame->link->interface))
        set_flags(flow, FLOW_PROVISIONAL);
}

/* Returns the next question for a datagram of a provisional flow.  Without a node, this node serves the datagram.
 * `sender`: the node that has sent the frame, or 0. */
static __always_inline struct step search_again(struct frame *frame, struct flow *flow, node_t sender)
{
    const struct step here = make_step(0, SIGNAL_TAKE);
    if (!uses_spares(frame) || frame->packet.ip.fragment != WHOLE || has_silent_peer(frame->link->interface))
        return here;

    __u8 ttl = frame->packet.ip.ttl;
    struct step question;
    if (sender && ttl == SIGNAL_NO_LAST)
        question = find_next_for_datagram(frame, sender);
    else if (sender ? ttl == SIGNAL_ASK : !may_be_signal(ttl))
        question = begin_last_round(frame);
    else /* This search sends only CONFIRM, so it never begins another one. */
        return here;

    if (!question.node) {
        /* A full queue may have lost the question.  But a node with a small MTU loses each one. */
        if (!has_timed_out(frame) || frame->second - flow->since > frame->settings->connection_wait)
            clear_flags(flow, FLOW_PROVISIONAL);
        return here;
    }
    frame->port = find_port(&frame->packet.key);
    if (!may_ask(frame))
        return here;
    prepare_spare(frame, &question);
    return question;
}
