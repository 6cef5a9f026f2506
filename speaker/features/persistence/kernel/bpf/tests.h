/* Replies to the test frames of other nodes, and records the replies to this node's tests for the speaker.
 *
 * A speaker tests the layer 2 path to each peer with a frame whose TTL is the signal TEST.  With --balance, it also
 * tests with a SYN that the peer serves a Service.
 */
#pragma once

#include "hints.h"
#include "send.h"

/* The test of a path has the sequence number 0.  A node that knows the signal CONFIRM returns it with this one. */
#define KNOWS_CONFIRM 1

static __always_inline int answer_test(struct frame *frame, node_t sender)
{
    const struct packet *packet = &frame->packet;
    if (frame->vip->flags & VIP_FOR_TESTS && packet->tcp_flags == RST && packet->sequence == 0) {
        __be32 mark = bpf_htonl(KNOWS_CONFIRM);
        __u32 tcp = packet->ip.transport;
        bpf_skb_store_bytes(frame->skb, tcp + offsetof(struct tcp_header, sequence), &mark, sizeof(mark), 0);
        bpf_l4_csum_replace(frame->skb, tcp + sizeof(struct tcp_header), 0, mark, sizeof(mark));
    }
    return return_to_sender(frame, sender, SIGNAL_TESTED);
}

/* An unknown number belongs to a real connection, or to another speaker on this node. */
static __always_inline int note_answered_test(const struct packet *packet)
{
    __be32 number = bpf_htonl(packet->acknowledged);
    __u8 *answer = bpf_map_lookup_elem(&tests, &number);
    if (!answer)
        return GO_ON;
    *answer = packet->sequence == KNOWS_CONFIRM ? ANSWER_CONFIRMS : ANSWER_PLAIN;
    return DROP;
}

/* Says from the source alone whether a frame for no VIP needs a closer look. */
static __always_inline bool may_be_accepted_syn(struct __sk_buff *skb)
{
    const struct settings *chosen = only_entry(&settings);
    struct address source;
    return chosen && chosen->spreads && read_source(skb, &source) && find_hints(&source) & HINT_VIP;
}

/* Returns the verdict for a packet that is for no VIP.  It may say that another node accepts a SYN. */
static __always_inline int check_for_accepted_syn(const struct packet *packet)
{
    if (packet->tcp_flags != (SYN | ACK) || bpf_ntohs(packet->key.vip_port) < TEST_PORTS)
        return GO_ON;
    if (!bpf_map_lookup_elem(&vips, &packet->ip.source))
        return GO_ON;
    return note_answered_test(packet);
}
