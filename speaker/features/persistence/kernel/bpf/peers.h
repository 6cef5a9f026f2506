/* The other nodes to which packets can be forwarded, and the order in which a search visits them.
 *
 * The speaker tests these peers and writes the results.  While the speaker is down, the program tests them itself.
 * A peer's *reach* is one of three: it replies to tests, it is silent, or it has been silent for so long that it is
 * dead.
 */
#pragma once

#include "frame.h"

#define TEST_INTERVAL (SECOND / 5)
#define MISSES 3 /* unanswered tests after which a node is silent */

enum reach { REACH_DEAD, REACH_SILENT, REACH_ANSWERS };

static __always_inline struct peer *find_peer(__u32 link, node_t node)
{
    struct peer_key key = {.node = node, .link = link};
    return bpf_map_lookup_elem(&peers, &key);
}

/* Returns the node that has a MAC address, or 0 if no speaker runs there. */
static __always_inline node_t find_member(const __u8 *mac)
{
    const node_t *node = bpf_map_lookup_elem(&members, mac);
    return node ? *node : 0;
}

/* Returns the MAC address at which the sender of a frame receives.  A bond in the mode balance-tlb also sends from
 * ports that accept nothing. */
static __always_inline const __u8 *find_return_address(const struct frame *frame, node_t sender)
{
    const __u8 *source = frame->ethernet.h_source;
    const struct peer *peer = find_peer(frame->link->interface, sender);
    if (!peer || is_same_mac(peer->mac, source) || find_member(peer->mac) != sender)
        return source;
    return peer->answers && !bpf_map_lookup_elem(&listening, source) ? peer->mac : source;
}

/* Returns true if gossip has just lost a node.  Its UDP flows must not wait until `peers` says so. */
static __always_inline bool is_lost(node_t node, __u64 now)
{
    const __u64 *until = bpf_map_lookup_elem(&lost, &node);
    return until && now < *until;
}

__noinline enum reach find_reach(__u32 link, node_t node)
{
    const struct settings *chosen = only_entry(&settings);
    const struct peer *peer = find_peer(link, node);
    if (!chosen || !peer)
        return REACH_DEAD;
    /* Its reply would count as that of another node, and the search could go backwards. */
    if (find_member(peer->mac) != node)
        return REACH_DEAD;
    __u64 now = bpf_ktime_get_coarse_ns();
    if (peer->unanswered < MISSES || now <= chosen->speaker_until)
        return peer->answers && !is_lost(node, now) ? REACH_ANSWERS : REACH_SILENT;
    /* Without a speaker, the connections of a dead node would wait for it until the lease ends. */
    return now - peer->first_test > chosen->connection_wait * SECOND ? REACH_DEAD : REACH_SILENT;
}

/* Returns a number that changes with the order of a search. */
static __always_inline __u16 find_version(const struct frame *frame)
{
    const struct order *order = bpf_map_lookup_elem(&orders, &frame->link->interface);
    return order ? order->version : 0;
}

/* Returns the place after a node in the order of a search; MAX_ASKED if it has none.  The last place of the node
 * counts.  So a search always moves forward, whatever the list contains. */
__noinline int find_place_after(__u32 link, node_t node)
{
    const struct order *order = bpf_map_lookup_elem(&orders, &link);
    if (!order)
        return MAX_ASKED;
    for (int place = MAX_ASKED; place > 0; place--) {
        if (order->nodes[place - 1] == node)
            return place;
    }
    return MAX_ASKED;
}

/* Returns its argument.  The verifier does not know that, and so cannot tell the rounds of a loop apart by it. */
__noinline __u32 hide_number(__u32 number)
{
    asm volatile("" : "+r"(number));
    return number;
}

/* Returns the first node from a place on that has at least this reach, or 0. */
__noinline node_t find_next_node(__u32 link, __u32 first_place, enum reach reach)
{
    const struct order *order = bpf_map_lookup_elem(&orders, &link);
    if (!order)
        return 0;
    for (__u32 place = 0; place < MAX_ASKED; place++) {
        node_t node = order->nodes[place];
        if (!node)
            break;
        if (hide_number(place) >= first_place && find_reach(link, node) >= reach)
            return node;
    }
    return 0;
}

/* Returns whether a search for a datagram would skip a node that is not dead.  Such nodes are last in the order. */
__noinline int has_silent_peer(__u32 link)
{
    const struct order *order = bpf_map_lookup_elem(&orders, &link);
    if (!order)
        return false;
    for (int place = MAX_ASKED; place > 0; place--) {
        node_t node = order->nodes[place - 1];
        if (node && find_reach(link, node) == REACH_SILENT)
            return true;
    }
    return false;
}

/* Returns true if the program must test a peer now, and counts the test. */
static __always_inline bool begin_test(const struct frame *frame, struct peer *peer)
{
    if (frame->now <= frame->settings->speaker_until || frame->now - peer->last_test < TEST_INTERVAL)
        return false;
    if (peer->unanswered++ == 0)
        peer->first_test = frame->now;
    peer->last_test = frame->now;
    return true;
}

/* Any frame from a node shows that it is alive. */
static __always_inline void note_life(const struct frame *frame, node_t node)
{
    struct peer *peer = find_peer(frame->link->interface, node);
    if (peer && peer->unanswered)
        peer->unanswered = 0;
}
