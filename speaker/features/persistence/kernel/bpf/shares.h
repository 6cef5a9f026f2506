/* For --balance: chooses the node for a new flow.  The flow's hash selects a row in its port's *table of shares*,
 * and the row names a first and a second node. ../shares.py builds the tables. */
#pragma once

#include "flows.h"
#include "hash.h"
#include "peers.h"

/* Returns true if a node, which may be the local one, can get new flows now. */
__noinline int is_ready(__u32 link, node_t node)
{
    const struct settings *chosen = only_entry(&settings);
    if (chosen && node == chosen->node)
        return chosen->takes_new;
    const struct peer *peer = find_peer(link, node);
    return peer && peer->takes_new && find_reach(link, node) == REACH_ANSWERS;
}

/* Returns the node of the flow's row, or 0.  Each row has two, so the shares of a silent node move at once. */
static __always_inline node_t look_up_share(const struct frame *frame, const struct port *port)
{
    __u32 hash = hash_flow(&frame->packet.key, frame->packet.is_ipv6, port->flags & PORT_STICKY);
    __u32 row = (__u64)hash * port->rows >> 32;
    struct block_key key = {.table = port->table, .rows = port->rows, .block = row / ROWS_IN_BLOCK};
    const struct block *block = bpf_map_lookup_elem(&shares, &key);
    if (!block)
        return 0;
    node_t first = block->first[row % ROWS_IN_BLOCK], second = block->second[row % ROWS_IN_BLOCK];
    if (is_ready(frame->link->interface, first))
        return first;
    return is_ready(frame->link->interface, second) ? second : 0;
}

/* A client with affinity stays with its node as long as that has any share. */
static __always_inline node_t choose_for_client(struct frame *frame, const struct port *port)
{
    struct flow_key client = frame->packet.key;
    client.client_port = 0;
    struct flow *known = find_in(&clients, &client, frame);
    if (known) {
        struct sharing_key key = {.table = port->table, .node = known->node};
        if (bpf_map_lookup_elem(&sharing, &key) && is_ready(frame->link->interface, key.node)) {
            known->expires = after(frame, AFFINITY_TIME);
            return key.node;
        }
    }
    struct flow chosen = {.node = look_up_share(frame, port), .expires = after(frame, AFFINITY_TIME)};
    if (chosen.node && bpf_map_update_elem(&clients, &client, &chosen, BPF_ANY))
        frame->counters->clients_full++;
    return chosen.node;
}

static __always_inline bool is_spread(const struct frame *frame)
{
    return frame->port && frame->port->rows;
}

/* Returns the other node that gets the flow if it is new, or 0 if this node does. */
static __always_inline node_t choose_share(struct frame *frame)
{
    const struct port *port = frame->port;
    if (!port)
        return 0;
    if (!port->rows) /* a datagram may be the reply to one that a pod has sent from this port */
        return port->table && find_reach(frame->link->interface, port->table) == REACH_ANSWERS ? port->table : 0;
    node_t node = port->flags & PORT_STICKY ? choose_for_client(frame, port) : look_up_share(frame, port);
    return node == frame->settings->node ? 0 : node;
}

/* Counts a client's packet for the node that serves it; 0 is this node. */
static __always_inline void count_traffic(const struct frame *frame, node_t node, bool is_new)
{
    if (!frame->settings->spreads)
        return;
    if (!node) {
        frame->counters->own_connections += is_new;
        frame->counters->own_packets++;
        return;
    }
    struct traffic *counted = bpf_map_lookup_elem(&traffic, &node);
    if (counted) {
        counted->connections += is_new;
        counted->packets++;
    }
}
