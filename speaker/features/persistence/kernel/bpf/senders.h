/* For --egress: pods are SNATed to a VIP, and each node has source ports of its own (docs/guides/egress.md).
 *
 * So the destination port of a reply says which node must get it.  Such a flow needs no entry and no search.
 */
#pragma once

#include "peers.h"

/* Returns the node whose pods send from the port that a packet has at its VIP, or 0. */
__noinline node_t find_sending_node(const struct packet *packet)
{
    if (!packet || packet->kind == KIND_OTHER || packet->kind == KIND_PING)
        return 0;
    const struct flow_key *key = &packet->key;
    struct address vip = key->vip; /* Linux 6.1 takes the key of a map only from the stack */
    const struct senders *all = bpf_map_lookup_elem(&senders, &vip);
    if (!all)
        return 0;
    const struct port *port = find_port(key);
    if (port && port->flags & PORT_OF_SERVICE)
        return 0;
    return all->of_block[bpf_ntohs(key->vip_port) / PORTS_IN_BLOCK];
}

/* Judges a packet that leaves with the address of a pod.  If the pod should send from a VIP, and the packet is for no
 * node, a network plugin may have taken it past netfilter.  The speaker finds out. */
static __always_inline void note_untranslated(struct frame *frame)
{
    const struct packet *packet = &frame->packet;
    if (packet->kind != KIND_FIRST && packet->kind != KIND_DATAGRAM)
        return;
    struct flow_key *flow = bpf_map_lookup_elem(&untranslated, &packet->ip.source);
    if (flow && find_link(frame) && !find_member(frame->ethernet.h_dest))
        *flow = packet->key;
}
