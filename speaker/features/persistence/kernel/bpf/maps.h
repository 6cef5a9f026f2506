/* The BPF maps of connection persistence. shared.h defines their entries.  The loader (../loader.py) gives the
 * tables of flows the sizes that the pod's memory allows. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "shared.h"

#define MAP(kind, flags, key_type, value_type, size) \
    struct {                                         \
        __uint(type, kind);                          \
        __uint(map_flags, flags);                    \
        __type(key, key_type);                       \
        __type(value, value_type);                   \
        __uint(max_entries, size);                   \
    }

/* An empty table takes 16 bytes for each entry that it can have. */
#define TABLE(key, value, size) MAP(BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, key, value, size)
/* A cache takes all its memory at once.  If it is full, it forgets its oldest entries. */
#define CACHE(key, value, size) MAP(BPF_MAP_TYPE_LRU_HASH, 0, key, value, size)
#define SINGLE(value) MAP(BPF_MAP_TYPE_ARRAY, 0, __u32, value, 1)

struct mac {
    __u8 bytes[6];
};

struct hints {
    __u8 of_hash[1 << HINT_BITS]; /* enum hint_flag */
};

#define KNOWN_CLIENTS 8192

/* Hashes of a client's address and a port that has served it.  Each one replaces the last in its place. */
struct known_clients {
    __u32 tags[KNOWN_CLIENTS];
};

/* The state of the search for one UDP datagram, of which the speaker holds a copy.  See spares.h. */
struct spare {
    node_t asked;  /* the node that got the datagram last */
    __u32 second;  /* when it was sent there */
    __u32 waiting; /* how many datagrams with these bytes other nodes have at the moment */
    __u16 version; /* of the order in which the nodes are searched */
    __u8 begins_again; /* 1 if that node was only a guess */
    __u8 rounds;
    __u8 has_timed_out; /* 1 if a node has not replied before the spare returned */
    __u8 unused[3];
};

/* Written by the speaker. */
SINGLE(struct hints) hints SEC(".maps");
SINGLE(struct settings) settings SEC(".maps");
SINGLE(__u64) lease SEC(".maps"); /* CLOCK_MONOTONIC in nanoseconds; later, the program does nothing */
TABLE(__u32, struct link, 4096) links SEC(".maps");
TABLE(struct address, struct vip, 65536) vips SEC(".maps");
TABLE(struct port_key, struct port, 65536) ports SEC(".maps");
MAP(BPF_MAP_TYPE_LPM_TRIE, BPF_F_NO_PREALLOC, struct ping_range, __u8, 65536) ping_ranges SEC(".maps");
TABLE(struct mac, node_t, 16384) members SEC(".maps"); /* all MAC addresses of other speakers' nodes */
TABLE(struct mac, __u8, 4096) listening SEC(".maps");  /* those that reply to tests, but are not in `peers` */
TABLE(struct peer_key, struct peer, 16384) peers SEC(".maps");
TABLE(__u32, struct order, 4096) orders SEC(".maps"); /* for each LAN interface */
TABLE(struct block_key, struct block, 32768) shares SEC(".maps");
TABLE(struct sharing_key, __u8, 16384) sharing SEC(".maps");
TABLE(struct address, struct senders, 4096) senders SEC(".maps");
/* The speaker adds the pods that send from a VIP, and the program the flow of a packet that has kept its source. */
TABLE(struct address, struct flow_key, 8192) untranslated SEC(".maps");
TABLE(__be32, __u8, 16384) tests SEC(".maps"); /* the speaker adds a number, and the program an `enum answer` */
TABLE(struct port_key, struct attempts, 16384) attempts SEC(".maps"); /* it adds a port, and the program counts */
MAP(BPF_MAP_TYPE_LPM_TRIE, BPF_F_NO_PREALLOC, struct subnet, __u8, 1024) subnets SEC(".maps"); /* this node's own */

/* Written by the speaker's data plane (../../dataplane.py). */
CACHE(node_t, __u64, 1024) lost SEC(".maps"); /* until when a node that has just failed counts as silent */

/* Written by the program. */
TABLE(struct flow_key, struct flow, 131072) connections SEC(".maps"); /* TCP and SCTP */
TABLE(struct flow_key, struct flow, 65536) streams SEC(".maps");      /* UDP */
TABLE(struct flow_key, struct flow, 131072) clients SEC(".maps");     /* the node of each client with affinity */
CACHE(struct flow_key, struct flow, 16384) recent SEC(".maps");       /* connections that begin or have ended */
CACHE(struct flow_key, struct flow, 4096) fragments SEC(".maps");     /* the node of each first fragment */
CACHE(struct flow_key, struct arrival, 4096) unclaimed SEC(".maps");
CACHE(__u64, struct spare, 4096) spares SEC(".maps");                 /* by a hash of the datagram */
SINGLE(struct known_clients) known_clients SEC(".maps");
SINGLE(struct limits) limits SEC(".maps");
MAP(BPF_MAP_TYPE_PERCPU_ARRAY, 0, __u32, struct counters, 1) counters SEC(".maps");
MAP(BPF_MAP_TYPE_PERCPU_HASH, BPF_F_NO_PREALLOC, node_t, struct traffic, 4096) traffic SEC(".maps");

/* A table for a million connections takes 16 MB while it is empty.  So the speaker adds it only when
 * `connections` fills up, and the same for `streams`. */
struct more_connections {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(key_size, sizeof(struct flow_key));
    __uint(value_size, sizeof(struct flow));
    __uint(max_entries, 1);
};

struct {
    __uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
    __type(key, __u32);
    __uint(max_entries, 2); /* the second table of `connections`, and that of `streams` */
    __array(values, struct more_connections);
} overflow SEC(".maps");

/* Returns the entry of a map that has only one. */
static __always_inline void *only_entry(void *map)
{
    __u32 first = 0;
    return bpf_map_lookup_elem(map, &first);
}
