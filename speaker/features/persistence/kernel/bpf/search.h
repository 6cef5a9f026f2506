/* The *search*: finds the node that has a flow, by forwarding the flow's packet to the peers in turn.
 *
 * Each such frame, a *question*, has a signal in its TTL (shared.h).  A peer serves the packet if it has the flow,
 * and otherwise returns it with the signal NO.  The *lead* of a flow is the node that got its last packet (leads.h),
 * and its *share* the node that --balance would choose for a new flow (shares.h).
 *
 * Only the node that has got the packet from the client searches.  It begins with a guess and tries the nodes after
 * it (ASK).  Then it tries the whole list once (ASK_LAST).  If no node has the flow, the packet goes where a first
 * packet would go.  That resets a connection, so the last round counts only if the list has not changed meanwhile.
 *
 * For a datagram, each question is a CONFIRM, and a copy, the *spare*, replaces a frame that gets lost (spares.h).
 */
#pragma once

#include "own.h"
#include "shares.h"
#include "spares.h"

#define MAX_ROUNDS 3 /* of the search for one datagram */

/* The result of a decision. */
struct step {
    node_t node;      /* 0: this node's kernel gets the packet */
    __u8 signal;      /* enum signal, or DISCARD */
    bool begins_list; /* no node of the list has been asked in this round */
    __u16 version;    /* of the list at the beginning of this round */
};

#define DISCARD 0

static __always_inline struct step make_step(node_t node, __u8 signal)
{
    return (struct step){.node = node, .signal = signal};
}

/* Ends a search.  `flow`: the result of `find_flow`.  `share`: see `choose_share`. */
static __always_inline struct step give_up(struct frame *frame, const struct flow *flow, node_t share)
{
    /* An entry that has appeared since `find_flow` is that of another CPU, which serves the flow. */
    if (flow && frame->packet.kind != KIND_ERROR)
        forget_flow(&frame->packet.key);
    if (frame->packet.kind == KIND_DATAGRAM && is_spread(frame))
        count_traffic(frame, share, true);
    return make_step(share, SIGNAL_TAKE);
}

/* Counts a question.  Returns false in a flood of unknown packets, because each would cause frames to all nodes. */
static __always_inline bool may_ask(struct frame *frame)
{
    if (is_udp(frame) && !is_quiet_port(frame))
        return false;
    __u64 *paid_until = is_udp(frame) ? &frame->limits->udp_questions : &frame->limits->questions;
    bool is_allowed = is_within_rate(paid_until, &frame->settings->questions, frame->now);
    frame->counters->questions += is_allowed;
    frame->counters->not_asked += !is_allowed;
    return is_allowed;
}

/* ---------------------------------------------------------------------------------------- whom to ask */

/* A silent node swallows the packet, and the client repeats it until the node is back or dead.  UDP has no time for
 * that (provisional.h), and in doubt the connection may be this node's own. */
static __always_inline enum reach find_needed_reach(const struct frame *frame)
{
    return is_udp(frame) || frame->packet.kind == KIND_ERROR || is_in_doubt(frame) ? REACH_ANSWERS : REACH_SILENT;
}

static __always_inline struct step begin_last_round(const struct frame *frame)
{
    __u16 version = find_version(frame);
    node_t node = find_next_node(frame->link->interface, 0, find_needed_reach(frame));
    return (struct step){node, SIGNAL_ASK_LAST, true, version};
}

static __always_inline struct step continue_last_round(const struct frame *frame, node_t asked)
{
    __u32 link = frame->link->interface;
    return make_step(find_next_node(link, find_place_after(link, asked), find_needed_reach(frame)), SIGNAL_ASK_LAST);
}

/* If the search began again at once, each packet of a fast flow would pull the lead back to the first node. */
static __always_inline struct step continue_first_round(const struct frame *frame, node_t asked)
{
    __u32 link = frame->link->interface;
    node_t node = find_next_node(link, find_place_after(link, asked), REACH_ANSWERS);
    return node ? make_step(node, SIGNAL_ASK) : begin_last_round(frame);
}

static __always_inline struct step find_first_question(const struct frame *frame)
{
    node_t former = frame->vip->former;
    if (former && find_reach(frame->link->interface, former) >= find_needed_reach(frame))
        return make_step(former, SIGNAL_ASK);
    return begin_last_round(frame);
}

/* ----------------------------------------------------------------------------------------- how to ask */

/* A node that has the flow sends no confirmation.  So the lead is the node that got the last question. */
static __always_inline void remember_question(struct frame *frame, struct flow *flow, const struct step *question)
{
    if (frame->packet.kind == KIND_ERROR) /* it may be forged, and is too rare to be worth an entry */
        return;
    struct lead *lead = set_lead(frame, flow, question->node);
    if (lead && question->begins_list) {
        lead->version = question->version;
        lead->is_stale = false;
    }
    if (lead)
        lead->is_stale |= is_udp(frame);
}

/* For a datagram, the node that has the flow sends a confirmation, and only that changes the lead. */
static __noinline void prepare_spare(struct frame *frame, struct step *question)
{
    struct spare *spare = begin_waiting(frame, question->node);
    if (spare) {
        spare->begins_again = question->signal == SIGNAL_ASK;
        spare->rounds += question->begins_list;
        if (question->begins_list)
            spare->version = question->version;
    }
    if (!frame->has_spare)
        send_spare(frame);
    question->signal = SIGNAL_CONFIRM;
}

/* While a datagram waits for its spare, a later one may find the flow.  Returns that node, or 0. */
static __always_inline node_t find_confirmed(const struct frame *frame, struct flow *flow)
{
    const struct lead *lead = as_lead(flow);
    if (!lead || !uses_spares(frame) || find_reach(frame->link->interface, lead->node) != REACH_ANSWERS)
        return 0;
    return lead->node;
}

static __always_inline struct step ask(struct frame *frame, struct flow *flow, struct step question, node_t share)
{
    if (!question.node || !may_ask(frame)) {
        node_t confirmed = find_confirmed(frame, flow);
        return confirmed ? make_step(confirmed, SIGNAL_TAKE) : give_up(frame, flow, share);
    }
    if (uses_spares(frame))
        prepare_spare(frame, &question);
    else
        remember_question(frame, flow, &question);
    return question;
}

/* ------------------------------------------------------------------------------------------ after a NO */

static __always_inline struct step find_next_for_datagram(const struct frame *frame, node_t sender)
{
    if (frame->packet.ip.ttl == SIGNAL_NO)
        return begin_last_round(frame);
    struct step next = continue_last_round(frame, sender);
    const struct spare *spare = find_spare(frame);
    bool may_miss_nodes = spare && (spare->begins_again || spare->version != find_version(frame));
    return may_miss_nodes && spare->rounds < MAX_ROUNDS ? begin_last_round(frame) : next;
}

/* Handles the NO of a silent node, which may have booted and have no program yet.  Its kernel then routes ASK_LAST back
 * with a TTL of one less, which is NO, and the search would go round for ever.  So the segment is dropped, and its
 * retransmission begins the last round. */
static __always_inline struct step wait_for_retransmission(struct frame *frame, struct flow *flow, node_t sender)
{
    struct lead *lead = set_lead(frame, flow, sender);
    if (lead)
        lead->version = find_version(frame) - 1;
    return make_step(0, DISCARD);
}

/* Returns the step that follows the NO of a node.  `flow`: the result of `find_flow`. */
static __always_inline struct step continue_search(struct frame *frame, struct flow *flow, node_t sender, node_t share)
{
    struct lead *lead = as_lead(flow);
    struct step next;
    if (uses_spares(frame)) {
        if (lead && lead->node == sender) {
            forget_flow(&frame->packet.key);
            flow = nullptr;
        }
        next = find_next_for_datagram(frame, sender);
    } else if (frame->packet.ip.ttl == SIGNAL_NO) {
        if (frame->packet.kind == KIND_SEGMENT && find_reach(frame->link->interface, sender) == REACH_SILENT)
            return wait_for_retransmission(frame, flow, sender);
        next = continue_first_round(frame, sender);
    } else {
        next = continue_last_round(frame, sender);
        if (lead && frame->packet.kind == KIND_SEGMENT) {
            /* The NO of a node that has paused comes late.  By then, the node may have another place in the list. */
            if (lead->node != sender || lead->version != find_version(frame))
                lead->is_stale = true;
            if (!next.node && lead->is_stale) /* the client repeats the segment, and that begins a new search */
                return make_step(0, DISCARD);
        }
    }
    return ask(frame, flow, next, share);
}

/* ----------------------------------------------------------------------------------- a client's packet */

/* Returns false if a search cannot find the flow, or would harm it. */
static __always_inline bool is_worth_a_search(const struct frame *frame)
{
    /* A SYN-ACK replies to a SYN that a pod has just sent from its VIP. */
    if (frame->packet.tcp_flags & SYN)
        return false;
    if (!is_udp(frame))
        return true;
    /* The other fragments cannot follow a search.  TCP repeats such a segment, but a datagram would be lost. */
    if (frame->packet.ip.fragment != WHOLE)
        return false;
    /* UDP has no first packet.  Without this, each DNS query would visit all nodes. */
    return frame->port && (frame->port->rows || !(frame->vip->flags & VIP_SETTLED));
}

/* Sends a packet to the node that probably has its flow.  The receiver may still return it, so a wrong lead corrects
 * itself. */
static __always_inline struct step pass_on(struct frame *frame, node_t node)
{
    count_traffic(frame, node, false);
    frame->counters->needed++;
    return make_step(node, SIGNAL_ASK);
}

/* Places the first packet of a connection.  `flow`: the entry of an earlier one with the same ports, or nullptr. */
static __always_inline struct step place_connection(struct frame *frame, const struct flow *flow, node_t share)
{
    /* The SYN may be forged.  Only the kernel that has the open connection can tell. */
    bool is_open_here = flow && !flow->node && !(flow->flags & BOTH_FINS) && !has_lost_its_pods(frame);
    if (is_open_here)
        share = 0;
    else if (flow)
        forget_flow(&frame->packet.key);
    if (share)
        bpf_map_delete_elem(&recent, &frame->packet.key);
    count_traffic(frame, share, true);
    return make_step(share, SIGNAL_TAKE);
}

/* Returns false if a new search might end before it comes to `node`.  That would reset a connection that `node` has. */
static __always_inline bool would_reach(const struct frame *frame, node_t node)
{
    bool has_half_of_limit = frame->limits->questions < frame->now + frame->settings->questions.burst / 2;
    return has_half_of_limit && !is_in_doubt(frame) && find_place_after(frame->link->interface, node) < MAX_ASKED;
}

/* Sends a packet where the last one of its flow has gone.  That node may not have the flow, and only have lost its NO.
 * So the search goes on if the node has fallen silent, or if it seems to swallow a segment. */
static __always_inline struct step follow_lead(struct frame *frame, struct flow *flow, enum reach reach, node_t share)
{
    struct lead *lead = (struct lead *)flow;
    /* An ICMP error may be forged, so it neither prolongs the lead nor starts a search. */
    if (frame->packet.kind == KIND_ERROR)
        return make_step(lead->node, SIGNAL_TAKE);
    lead->expires = after(frame, MOVED_TIME);

    struct step question = {};
    if (reach == REACH_SILENT) {
        lead->repeats = 0; /* the silence explains them */
        if (lead->version != find_version(frame))
            question = begin_last_round(frame);
    } else if (count_repeats(frame, lead) >= REPEATS_UNTIL_DOUBT) {
        if (has_waited_in_vain(frame, lead))
            return give_up(frame, flow, share);
        question = continue_first_round(frame, lead->node);
    }
    if (!question.node || !would_reach(frame, lead->node) || !may_ask(frame))
        return pass_on(frame, lead->node);
    remember_question(frame, flow, &question);
    return question;
}

/* Returns the flow's entry, unless that is a guess which a search with spares can replace.  The node that was asked
 * without a spare may have swallowed each datagram since. */
static __noinline struct flow *forget_guess(struct frame *frame, struct flow *flow)
{
    const struct lead *lead = as_lead(flow);
    if (!lead || !lead->is_stale || !uses_spares(frame))
        return flow;
    frame->port = find_port(&frame->packet.key);
    if (!is_worth_a_search(frame))
        return flow;
    forget_flow(&frame->packet.key);
    return nullptr;
}

/* Returns the first step for a client's packet.  `flow`: the result of `find_flow`. */
static __always_inline struct step begin_search(struct frame *frame, struct flow *flow, node_t share)
{
    const struct packet *packet = &frame->packet;
    if (packet->kind == KIND_FIRST)
        return place_connection(frame, flow, share);

    const struct lead *lead = as_lead(flow);
    enum reach reach = lead ? find_reach(frame->link->interface, lead->node) : REACH_DEAD;
    if (lead && reach >= (is_udp(frame) ? REACH_ANSWERS : REACH_SILENT))
        return follow_lead(frame, flow, reach, share);
    if (!is_worth_a_search(frame))
        return give_up(frame, flow, packet->tcp_flags & SYN ? 0 : share);
    /* The share is nearly always right, so the owner remembers only the exceptions. */
    if (share)
        return pass_on(frame, share);
    return ask(frame, flow, find_first_question(frame), share);
}
