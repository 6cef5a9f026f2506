/* Counts the clients' *attempts* on each port that the speaker watches, and those that get a reply.
 *
 *     attempt                                    reply
 *     a SYN, or SCTP's INIT                      its SYN-ACK; or the client's next packet, if a plugin hides that
 *     the first datagram of a UDP flow           the server's first datagram
 *     a UDP flow that lasts, once a second       any datagram of the server within about three seconds
 *
 * A reset or an ICMP error is no reply.  Open TCP connections never come here, and a UDP flow comes at most once a
 * second, however many datagrams it has.  speaker/features/clients/ judges the numbers.
 *
 * A client is *known* if the port has served its address before.  So it is no denied host, and no scanner of closed
 * ports.  A UDP server need not reply, so there only a refusal counts for a known client.
 */
#pragma once

#include "flows.h"
#include "hash.h"
#include "peers.h"

#define KEEPALIVE_PAUSE 9 /* seconds; a client that waits for a reply repeats its datagram sooner */
#define ICMP_PORT_UNREACHABLE 3
#define ICMP6_UNREACHABLE 1
#define ICMP6_PORT_UNREACHABLE 4

/* What a packet shows.  It can show several of these. */
enum observation {
    SEEN_ATTEMPT = 1,
    SEEN_REPLY = 2,
    SEEN_SERVED = 4,  /* a complete handshake, or a UDP reply */
    SEEN_STALL = 8,   /* a handshake that does not continue after its SYN-ACK */
    SEEN_REFUSAL = 16, /* a reset for a SYN, or ICMP's "port unreachable" */
};

/* Returns whether the port has served the flow's client before.  `is_served`: it does so now. */
static __always_inline bool recognize_client(const struct flow_key *flow, bool is_served)
{
    struct known_clients *known = only_entry(&known_clients);
    if (!known)
        return false;
    __u32 hash = HASH(WORDS(flow->client), WORDS(flow->vip), flow->vip_port, flow->protocol);
    /* The place gives some bits of the hash away, so the tag gets further ones from the address. */
    __u32 *place = &known->tags[hash % KNOWN_CLIENTS], tag = hash ^ flow->client.words[3];
    bool is_known = *place == tag;
    if (is_served && !is_known)
        *place = tag;
    return is_known;
}

/* Counts a packet for its port, and returns false if the port is not watched.  `seen`: enum observation. */
__noinline int count_for_port(const struct flow_key *flow, __u32 seen)
{
    if (!flow)
        return false;
    struct port_key key = {.vip = flow->vip, .port = flow->vip_port, .protocol = flow->protocol};
    struct attempts *counts = bpf_map_lookup_elem(&attempts, &key);
    if (!counts)
        return false;

    if (seen & SEEN_ATTEMPT)
        __sync_fetch_and_add(&counts->attempts, 1);
    if (seen & SEEN_REPLY)
        __sync_fetch_and_add(&counts->replies, 1);
    if (seen & SEEN_REFUSAL)
        __sync_fetch_and_add(&counts->refusals, 1);
    __u32 evidence = seen & (key.protocol == IPPROTO_UDP ? SEEN_REFUSAL : SEEN_ATTEMPT);
    if (recognize_client(flow, seen & SEEN_SERVED) && evidence)
        __sync_fetch_and_add(&counts->of_known_clients, 1);
    if (!(seen & (SEEN_SERVED | SEEN_STALL)))
        return true;

    struct subnet client = {.bits = 128, .address = flow->client};
    bool is_on_lan = bpf_map_lookup_elem(&subnets, &client);
    if (seen & SEEN_SERVED)
        __sync_fetch_and_add(is_on_lan ? &counts->served_on_lan : &counts->served_routed, 1);
    else
        __sync_fetch_and_add(is_on_lan ? &counts->stalls_on_lan : &counts->stalls_routed, 1);
    return true;
}

/* Counts nothing while two programs run, because each would see only a part of a flow. */
static __always_inline bool count_packet(const struct frame *frame, __u32 seen)
{
    return frame->settings->mode == MODE_ACTIVE && count_for_port(&frame->packet.key, seen);
}

/* ------------------------------------------------------------------------------------------- TCP and SCTP */

/* Returns true for an entry of `recent` whose SYN-ACK has left, and whose client has not reacted to it. */
static __always_inline bool awaits_client(const struct flow *opening)
{
    return opening && opening->flags & FLOW_AFTER_SYN && opening->flags & FLOW_ANSWERED;
}

/* Counts a SYN that this node serves.  Returns the flag for its entry in `recent`, or 0. */
static __always_inline __u16 count_syn(const struct frame *frame)
{
    /* The speakers' test SYNs have no TCP options.  If they counted, one failed test would cause the next. */
    if (!frame->packet.has_options && find_member(frame->ethernet.h_source))
        return 0;
    const struct flow *earlier = find_in(&recent, &frame->packet.key, frame);
    if (!awaits_client(earlier))
        return count_packet(frame, SEEN_ATTEMPT) ? FLOW_COUNTED : 0;
    /* A client that repeats its SYN has not got the SYN-ACK: a switch or firewall may drop the node's replies.  So
     * the next SYN-ACK is no reply.  A SYN with another sequence number only ends a half-open test of `crier why`. */
    if (frame->packet.sequence + 1 == earlier->next_byte)
        count_packet(frame, SEEN_ATTEMPT | SEEN_STALL);
    return 0;
}

/* Counts the server's SYN-ACK or reset.  The packet ends its entry in `recent`, so a SYN gets only one reply. */
static __always_inline void count_server_handshake(const struct frame *frame)
{
    const struct flow *opening = bpf_map_lookup_elem(&recent, &frame->packet.key);
    bool is_reset = frame->packet.tcp_flags & RST;
    if (opening && opening->flags & FLOW_COUNTED)
        count_packet(frame, is_reset ? SEEN_REFUSAL : SEEN_REPLY);
    else if (awaits_client(opening) && !is_reset)
        count_packet(frame, SEEN_STALL);
}

/* Counts the client's first packet after its SYN.  A scanner or a half-open test sends a reset, and is not served. */
static __always_inline void count_client_handshake(const struct frame *frame, struct flow *opening)
{
    __u32 seen = opening->flags & FLOW_COUNTED ? SEEN_REPLY : 0;
    if (opening->flags & (FLOW_COUNTED | FLOW_AFTER_SYN) && !(frame->packet.tcp_flags & RST))
        seen |= SEEN_SERVED;
    clear_flags(opening, FLOW_COUNTED);
    if (seen)
        count_packet(frame, seen);
}

/* ---------------------------------------------------------------------------------------------------- UDP */

/* Counts a second in which the client sends, after several without a reply.  `pause`: seconds since it sent last. */
static __always_inline void count_unreplied_second(const struct frame *frame, const struct flow *flow, __u32 pause)
{
    /* Keepalives need no reply.  Nor does a flow whose server replies rarely, or only to a handshake at its start. */
    if (pause < KEEPALIVE_PAUSE && (flow->flags & (FLOW_ANSWERED | FLOW_DIALOGUE)) != FLOW_ANSWERED)
        count_packet(frame, SEEN_ATTEMPT);
}

/* Counts the server's datagram if its flow is new, or is due for a sample. */
static __always_inline void count_server_datagram(const struct frame *frame, struct flow *flow)
{
    __u16 awaited = flow->flags & (FLOW_COUNTED | FLOW_SAMPLED);
    if (!awaited)
        return;
    clear_flags(flow, awaited);
    count_packet(frame, SEEN_REPLY | SEEN_SERVED | (awaited & FLOW_COUNTED ? 0 : SEEN_ATTEMPT));
}

/* Counts an ICMP error that leaves from a VIP, if it says that nothing listens on the port. */
static __always_inline void count_server_error(const struct frame *frame)
{
    struct icmp_header icmp;
    if (!READ(frame->skb, frame->packet.ip.transport, &icmp))
        return;
    if (frame->packet.is_ipv6 ? icmp.type == ICMP6_UNREACHABLE && icmp.code == ICMP6_PORT_UNREACHABLE
                              : icmp.type == ICMP_UNREACHABLE && icmp.code == ICMP_PORT_UNREACHABLE)
        count_packet(frame, SEEN_REFUSAL);
}
