/* Drops a *stray*: a packet for a VIP that no Service has taken, and that the kernel would route back to the LAN.
 *
 * The VIP's owner or the router would send it here again, in a loop.  The drop happens at the egress, so the
 * firewall and kube-proxy can refuse the packet first.  A node can still forward a port to a VIP, and route to one.
 * A packet that it has routed is a stray if it comes back.
 */
#pragma once

#include "flows.h"

/* Returns true if a packet of the same flow has just arrived with a higher TTL. */
static __always_inline bool has_come_back(const struct frame *frame, const struct arrival *first, __u8 arrived_with)
{
    return !may_be_signal(arrived_with - 1) && arrived_with < first->ttl && frame->second - first->second <= 1;
}

/* Notes a packet of no known flow that the kernel gets now.  `sender`: the node that has sent it, or 0. */
static __always_inline void note_unclaimed(const struct frame *frame, node_t sender)
{
    __u8 ttl = frame->packet.ip.ttl;
    /* One less would be a signal, and this node's own search frames would look like the packet's return. */
    if (ttl > SIGNAL_TAKE && may_be_signal(ttl - 1))
        return;
    const struct arrival *first = bpf_map_lookup_elem(&unclaimed, &frame->packet.key);
    if (first && has_come_back(frame, first, ttl))
        return;
    struct arrival arrival = {};
    arrival.interface = frame->link->interface;
    arrival.second = frame->second;
    arrival.ttl = ttl;
    arrival.may_be_routed = !sender && frame->vip->flags & VIP_ELSEWHERE;
    arrival.is_icmp_error = frame->packet.kind == KIND_ERROR;
    arrival.tcp_flags = frame->packet.tcp_flags;
    bpf_map_update_elem(&unclaimed, &frame->packet.key, &arrival, BPF_ANY);
}

/* Judges a packet for a VIP that leaves this node. */
static __always_inline bool is_stray(const struct frame *frame)
{
    const struct packet *packet = &frame->packet;
    if (!frame->skb->ingress_ifindex) /* a program of this node has sent it */
        return false;
    if (frame->vip->flags & VIP_FOR_TESTS)
        return packet->ip.ttl != SIGNAL_TESTED;
    const struct arrival *arrival = bpf_map_lookup_elem(&unclaimed, &packet->key);
    if (!arrival)
        return false;
    __u8 arrived_with = packet->ip.ttl + 1;
    if (arrived_with != arrival->ttl)
        return has_come_back(frame, arrival, arrived_with);
    return arrival->interface == frame->link->interface && !arrival->may_be_routed;
}

/* Without this, the next packet would count as one of a known flow, and escape. */
static __always_inline void forget_stray(const struct frame *frame)
{
    if (frame->packet.kind == KIND_ERROR) /* it has the key of another packet */
        return;
    forget_flow(&frame->packet.key);
    bpf_map_delete_elem(&recent, &frame->packet.key);
}
