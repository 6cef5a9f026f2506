/* Connection persistence: a tc program that brings each packet for a VIP to the node that has its flow.
 *
 * It runs at the ingress and the egress of each LAN interface.  Between nodes, it changes only a frame's MAC
 * addresses and TTL.  The TTL is then a *signal* for the receiver (`enum signal` in shared.h).  ASK, a *question* in
 * the code, means: serve this packet if you have its flow, and otherwise return it with NO.
 * docs/internals/persistence.md explains the method.
 *
 *     a frame for no VIP                               goes on unchanged
 *     a frame for a VIP, but for another MAC address   skips the network plugin, and the kernel ignores or bridges it
 *     a reply to a pod that is SNATed to the VIP       goes to the node that has its source port (--egress)
 *     a packet of a flow that this node has            goes on to the network plugin and the kernel
 *     a first packet                                   the same, or with --balance to the node that its hash selects
 *     any other packet                                 goes to another node, which serves it or returns it
 *     no node has its flow, or in any doubt            as a first packet; but a segment waits if all pods are silent
 */
#include "hints.h"
#include "own.h"
#include "ping.h"
#include "provisional.h"
#include "search.h"
#include "send.h"
#include "senders.h"
#include "strays.h"
#include "tests.h"

static __always_inline bool belongs_to_flow(const struct packet *packet)
{
    return packet->kind >= KIND_FIRST && packet->kind <= KIND_ERROR;
}

/* Gives the packet to this node's network plugin and kernel. */
static __always_inline int serve(struct frame *frame, node_t sender)
{
    /* If the kernel routes the packet on, its TTL must be below all signals.  And the previous speaker's program,
     * which may still run after this program, must not forward it again. */
    bool must_lower = sender || frame->settings->mode == MODE_TAKING_OVER;
    if (must_lower && frame->packet.ip.ttl > SIGNAL_TAKE)
        set_ttl(frame, SIGNAL_TAKE);
    return GO_ON;
}

static __always_inline int serve_as_new(struct frame *frame, node_t sender)
{
    begin_flow(frame);
    serve(frame, sender);
    note_unclaimed(frame, sender);
    return GO_ON;
}

/* Returns the node that has got the first fragment of a packet, or 0. */
static __always_inline node_t follow_fragments(const struct frame *frame)
{
    struct flow_key key = make_fragment_key(&frame->packet.ip);
    const struct flow *way = find_in(&fragments, &key, frame);
    return way ? way->node : 0;
}

/* A client reuses a fragment ID, also for other flows. */
static __always_inline void forget_fragments(const struct frame *frame)
{
    struct flow_key key = make_fragment_key(&frame->packet.ip);
    bpf_map_delete_elem(&fragments, &key);
}

/* Returns where a packet goes that this node has not claimed.  `sender`: the node that has sent it, or 0. */
static __always_inline struct step decide(struct frame *frame, struct flow *flow, node_t sender)
{
    const struct packet *packet = &frame->packet;
    const struct step here = make_step(0, SIGNAL_TAKE);
    bool is_no = sender && (packet->ip.ttl == SIGNAL_NO || packet->ip.ttl == SIGNAL_NO_LAST);
    /* The packet may come from a node that this node does not know yet.  A reset would then end the connection of a
     * third node, and a router would send a NO back for ever.  A `sender` implies a signal; naming it here saves the
     * verifier a third of its work. */
    if ((sender || may_be_signal(packet->ip.ttl)) && !is_no)
        return is_question(packet->ip.ttl) && packet->kind == KIND_SEGMENT ? make_step(0, DISCARD) : here;
    if (packet->ip.fragment == LATER_FRAGMENT && !is_no)
        return make_step(follow_fragments(frame), SIGNAL_TAKE);
    if (!belongs_to_flow(packet) || (is_no && packet->kind == KIND_FIRST))
        return here;
    node_t share = choose_share(frame);
    return is_no ? continue_search(frame, flow, sender, share) : begin_search(frame, flow, share);
}

/* Handles a packet of a client, which may come by way of another node. */
static __noinline int handle_packet(struct frame *frame, struct flow *flow, node_t sender)
{
    const struct packet *packet = &frame->packet;
    bool is_asked = sender && is_question(packet->ip.ttl);
    enum claim claimed = CLAIM_NO;
    if (belongs_to_flow(packet)) {
        frame->port = find_port(&packet->key);
        if (packet->kind != KIND_FIRST)
            claimed = claim(frame, flow);
    }
    if (frame->settings->mode == MODE_STANDBY)
        return GO_ON;
    if (packet->ip.fragment == FIRST_FRAGMENT)
        forget_fragments(frame);

    if (claimed == CLAIM_UNSURE)
        return DROP;
    if (claimed == CLAIM_YES) {
        if (is_asked)
            frame->counters->needed++;
        else if (!sender)
            count_traffic(frame, 0, false);
        if (is_asked && packet->ip.ttl == SIGNAL_CONFIRM && !confirm(frame, sender))
            return DROP;
        return serve(frame, sender);
    }
    /* A node that is asked for an unknown flow never passes the packet on.  That is why no frame can circle. */
    if (is_asked && packet->kind != KIND_FIRST)
        return return_to_sender(frame, sender, packet->ip.ttl == SIGNAL_ASK ? SIGNAL_NO : SIGNAL_NO_LAST);
    if (packet->kind == KIND_PING && !sender && may_answer_ping(frame))
        return answer_ping(frame);

    struct step step = decide(frame, flow, sender);
    if (step.signal == DISCARD)
        return DROP;
    struct peer *peer = step.node ? find_peer(frame->link->interface, step.node) : nullptr;
    if (peer)
        return send_to_peer(frame, step.node, peer, step.signal);
    /* The kernel would reset the connection, although the silent node may have it. */
    if (packet->kind == KIND_SEGMENT && waits_for_pod(frame))
        return DROP;
    return serve_as_new(frame, sender);
}

#define UNHANDLED (-2) /* the packet is left to `handle_packet`; the kernel has no such verdict */

/* Handles a reply to a pod that is SNATed to the VIP (--egress); returns UNHANDLED for any other packet.  A node
 * without the table of source ports may have sent the reply in a search. */
static __noinline int handle_answer(struct frame *frame, node_t sender)
{
    node_t node = find_sending_node(&frame->packet);
    if (!node || frame->packet.kind == KIND_FIRST || frame->settings->mode == MODE_STANDBY)
        return UNHANDLED;
    if (node != frame->settings->node && may_be_signal(frame->packet.ip.ttl))
        return UNHANDLED;
    if (frame->packet.ip.fragment == FIRST_FRAGMENT)
        forget_fragments(frame);
    if (node != frame->settings->node) {
        struct peer *peer = find_peer(frame->link->interface, node);
        return peer ? send_to_peer(frame, node, peer, SIGNAL_TAKE) : DROP;
    }
    if (sender && frame->packet.ip.ttl == SIGNAL_CONFIRM && !confirm(frame, sender))
        return DROP;
    serve(frame, sender);
    note_unclaimed(frame, sender); /* only conntrack knows whether a pod expects it */
    return GO_ON;
}

/* Sends a datagram of a provisional flow to a node that may have had the flow first, or returns UNHANDLED. */
static __noinline int handle_provisional(struct frame *frame, struct flow *flow, node_t sender)
{
    if (sender && is_question(frame->packet.ip.ttl))
        doubt_idle_flow(frame, flow);
    if (!is_provisional(flow))
        return UNHANDLED;
    struct step step = search_again(frame, flow, sender);
    struct peer *peer = step.node ? find_peer(frame->link->interface, step.node) : nullptr;
    return peer ? send_to(frame, peer->mac, step.signal) : UNHANDLED;
}

/* Handles nearly all packets for VIPs, with a single look-up: those of a flow that this node serves, if nothing in
 * them needs a change.  `claim` would have the same result. */
static __always_inline bool serve_at_once(struct frame *frame, struct flow *flow, __u8 hints)
{
    const struct packet *packet = &frame->packet;
    if (!flow || flow->node || hints & (HINT_GONE | HINT_SENDS) || frame->skb->pkt_type != PACKET_HOST)
        return false;
    if ((packet->kind != KIND_SEGMENT && packet->kind != KIND_DATAGRAM) || packet->ip.fragment != WHOLE)
        return false;
    if (is_provisional(flow))
        return false;
    bool is_asked = packet->ip.ttl == SIGNAL_ASK; /* if the kernel routes it on, it becomes TAKE */
    if ((may_be_signal(packet->ip.ttl) && !is_asked) || frame->settings->mode != MODE_ACTIVE)
        return false;
    if ((is_asked && is_long_idle(frame, flow)) || !follow_client(frame, flow))
        return false;
    if (is_asked)
        frame->counters->needed++;
    else
        count_traffic(frame, 0, false);
    return true;
}

SEC("tc") int crier_ingress(struct __sk_buff *skb)
{
    struct address target;
    if (!is_untagged_ip(skb) || !read_target(skb, &target))
        return GO_ON;
    __u8 hints = find_hints(&target);
    if (!(hints & HINT_VIP) && !may_be_accepted_syn(skb))
        return GO_ON;

    struct frame frame = {};
    if (!open_frame(&frame, skb))
        return GO_ON;
    struct flow *flow = belongs_to_flow(&frame.packet) ? find_flow(&frame) : nullptr;
    if (serve_at_once(&frame, flow, hints))
        return GO_ON;
    const struct vip *vip = frame.vip = bpf_map_lookup_elem(&vips, &target);
    if (!vip)
        return check_for_accepted_syn(&frame.packet);
    if (!find_link(&frame))
        return GO_ON;
    /* A switch floods the frames for a silent node.  If all nodes passed them on, they would multiply.  Cilium would
     * serve them whatever their MAC address, and so reset their connections. */
    if (!is_for_this_node(&frame))
        return SKIP_PLUGIN;

    if (frame.packet.kind == KIND_DATAGRAM)
        frame.datagram = hash_datagram(&frame);

    /* A TTL is a signal only in the frame of a node that has a speaker. */
    __u8 ttl = frame.packet.ip.ttl;
    node_t sender = may_be_signal(ttl) ? find_member(frame.ethernet.h_source) : 0;
    if (sender)
        note_life(&frame, sender);
    bool decides = frame.settings->mode != MODE_STANDBY;
    if (decides && sender && ttl == SIGNAL_TEST)
        return answer_test(&frame, sender);
    if (vip->flags & VIP_FOR_TESTS)
        return ttl == SIGNAL_TESTED ? note_answered_test(&frame.packet) : GO_ON;
    if (decides && sender && ttl == SIGNAL_TESTED) { /* the copy of a client's packet */
        if (frame.packet.kind == KIND_DATAGRAM)
            note_confirmed(&frame, flow, sender);
        return DROP;
    }
    if (decides && ttl == SIGNAL_NO_LAST && frame.packet.kind == KIND_DATAGRAM && (sender || is_spare(&frame))) {
        sender = take_back(&frame, sender);
        if (!sender)
            return DROP;
    }
    int verdict = handle_answer(&frame, sender);
    if (verdict == UNHANDLED && decides && flow && !flow->node)
        verdict = handle_provisional(&frame, flow, sender);
    if (verdict != UNHANDLED)
        return verdict;
    if (decides && !sender)
        flow = forget_guess(&frame, flow);
    hide_from_verifier(&frame.packet);
    return handle_packet(&frame, flow, sender);
}

/* Returns false for the frames of other hosts, which a bridge sends through its ports, too. */
static __always_inline bool is_from_this_node(struct frame *frame)
{
    return find_link(frame) && is_same_mac(frame->ethernet.h_source, frame->link->mac);
}

SEC("tc") int crier_egress(struct __sk_buff *skb)
{
    struct address source, target;
    if (!is_untagged_ip(skb) || !read_source(skb, &source) || !read_target(skb, &target))
        return GO_ON;
    __u8 of_source = find_hints(&source);
    bool may_be_from_vip = of_source & HINT_VIP, may_be_to_vip = find_hints(&target) & HINT_VIP;
    if (!of_source && !may_be_to_vip)
        return GO_ON;

    struct frame frame = {};
    if (!open_frame(&frame, skb))
        return GO_ON;
    if (of_source & HINT_POD)
        note_untranslated(&frame);
    frame.vip = may_be_to_vip ? bpf_map_lookup_elem(&vips, &target) : nullptr;
    if (frame.vip && is_from_this_node(&frame)) {
        if (is_spare(&frame))
            return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
        if (is_stray(&frame)) {
            forget_stray(&frame);
            return DROP;
        }
    }
    /* With the TTL of a signal, this node only passes the packet on. */
    const struct packet *packet = &frame.packet;
    if (!may_be_from_vip || !belongs_to_flow(packet) || packet->ip.ttl <= SIGNAL_TESTED)
        return GO_ON;
    turn_key(&frame.packet);
    if (packet->kind == KIND_ERROR) {
        count_server_error(&frame);
        return GO_ON;
    }
    if (is_prompt(packet) || (of_source & HINT_SENDS && find_sending_node(packet)))
        return GO_ON;
    if (!follow_server(&frame) && bpf_map_lookup_elem(&vips, &source) && is_from_this_node(&frame))
        learn_from_server(&frame);
    return GO_ON;
}

/* Is attached nowhere.  The speaker runs it to let a test frame arrive on the interface in `cb[0]`. */
SEC("tc") int crier_inject(struct __sk_buff *skb)
{
    return bpf_clone_redirect(skb, skb->cb[0], BPF_F_INGRESS);
}

char LICENSE[] SEC("license") = "Apache-2.0";
