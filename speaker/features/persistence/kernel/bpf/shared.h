/* The keys and values of the maps.  `make generate` translates this file into ../layout.py.
 *
 * No structure has hidden padding, so it has the same bytes on amd64, on arm64 and in Python.
 */
#pragma once

#include <linux/types.h>

/* Stands for a node: a hash of its name.  No node has 0. */
typedef __u64 node_t;

/* An IPv6 address, or an IPv4 address as ::ffff:a.b.c.d. */
struct address {
    __be32 words[4];
};

enum bound {
    MAX_ASKED = 64,      /* nodes in a search */
    ROWS_IN_BLOCK = 16,  /* rows of a table of shares in one entry of `shares` */
    PORTS_IN_BLOCK = 256, /* source ports that belong to one node together */
    PORT_BLOCKS = 256,
    HINT_BITS = 18,      /* of the hash of an address in `hints` */
    TEST_PORTS = 0xFF00, /* the lowest source port of the SYNs with which speakers test each other's nodes */
    SPARE_ETHER_TYPE = 0x88B5, /* of a spare on its way to the speaker; IEEE 802 reserves it for local use */
};

/* The TTL of a frame between two nodes, which tells the receiver what to do.  A node *searches* for an unknown flow
 * by sending its packet to the peers in turn; each such frame is a *question*. All releases agree on these numbers. */
enum signal {
    SIGNAL_TAKE = 9,      /* Serve this packet. */
    SIGNAL_ASK = 10,      /* Serve it if you have its flow.  Otherwise return it with NO. */
    SIGNAL_NO = 11,       /* The sender does not have the flow. */
    SIGNAL_ASK_LAST = 12, /* ASK on the way through the whole list.  The first way begins at a guess. */
    SIGNAL_NO_LAST = 13,  /* The NO to ASK_LAST. */
    SIGNAL_TEST = 14,     /* Return this frame with TESTED. */
    SIGNAL_TESTED = 15,   /* The reply to TEST, and the yes to CONFIRM. */
    SIGNAL_CONFIRM = 16,  /* ASK_LAST for a datagram.  If you serve it, also return a copy with TESTED. */
};

/* The values of the map `tests`: whether a test frame has got a reply. */
enum answer {
    ANSWER_NONE = 0,
    ANSWER_PLAIN = 1,
    ANSWER_CONFIRMS = 2, /* from a node that knows the signal CONFIRM */
};

/* ----------------------------------------------------------------------------- written by the speaker */

enum mode {
    MODE_STANDBY = 0,     /* The program only learns flows.  Its predecessor, behind it, still decides. */
    MODE_TAKING_OVER = 1, /* It decides, and keeps its predecessor from deciding again. */
    MODE_ACTIVE = 2,
};

/* A limit of rate: `interval` nanoseconds for each event, and `burst` nanoseconds in advance. */
struct rate {
    __u64 interval;
    __u64 burst;
};

/* The only entry of the map `settings`. */
struct settings {
    node_t node;                   /* this node */
    __u64 speaker_until;           /* CLOCK_MONOTONIC in nanoseconds; later, the speaker counts as away */
    struct rate questions;         /* for TCP and SCTP; UDP has as many again */
    struct rate udp_port;          /* new flows and questions for each UDP port */
    struct rate handshakes;        /* above this rate, `recent` may forget a connection too early */
    struct rate pings;
    __u32 connection_wait;         /* seconds for which connections wait for a silent node or pod */
    __u32 open_time;               /* seconds without a packet after which an open connection is forgotten */
    __u32 half_closed_time;        /* the same after one end has sent its FIN */
    __u32 extra_time;              /* seconds that are added to all shorter times; tests set it */
    __u8 mode;                     /* enum mode */
    __u8 spreads;                  /* 1 with --balance */
    __u8 takes_new;                /* 1 if this node may get its own shares */
    __u8 unused[5];
};

/* The LAN interface to which the frames of a hook belong.  They differ at the ports of a bridge. */
struct link {
    __u32 interface;
    __u8 mac[6];
    __u8 unused[2];
};

enum vip_flag {
    VIP_PINGS = 1,         /* replies to pings of all clients */
    VIP_PINGS_OF_SOME = 2, /* replies to pings of the clients in `ping_ranges` */
    VIP_SETTLED = 4,       /* this node has had it for so long that no other has UDP flows that it lacks */
    VIP_FOR_TESTS = 8,     /* is no Service's address, but the target of test frames */
    VIP_ELSEWHERE = 16,    /* this node does not announce it, so a client that sends here wants a router */
    VIP_DRAINED = 32,      /* this node is drained of it, and the program would see each reply of a pod */
};

struct vip {
    node_t former; /* in large clusters: the last other node that had the VIP */
    __u32 flags;   /* enum vip_flag */
    __u32 unused;
};

/* What may be true for the addresses with one hash.  See hints.h. */
enum hint_flag {
    HINT_VIP = 1,
    HINT_GONE = 2, /* the VIP has a port with PORT_GONE or PORT_WAITS */
    HINT_SENDS = 4, /* the VIP has an entry in `senders` */
    HINT_POD = 8,   /* the address has an entry in `untranslated` */
};

/* A range of `loadBalancerSourceRanges`. */
struct ping_range {
    __u32 bits; /* the 128 bits of `vip`, and the prefix length of `client` */
    struct address vip;
    struct address client;
};

struct subnet {
    __u32 bits; /* the prefix length of `address` */
    struct address address;
};

struct port_key {
    struct address vip;
    __be16 port;
    __u8 protocol;
    __u8 unused;
};

enum port_flag {
    PORT_STICKY = 1, /* sessionAffinity: ClientIP */
    PORT_GONE = 2,   /* flows need a pod on this node, and there is none */
    PORT_OF_SERVICE = 4, /* clients use it, although pods send from the VIP */
    PORT_WAITS = 8,  /* its flows wait for a pod on a silent node, so none is given up */
};

/* A port of a VIP.  It has an entry if it is UDP, if it is spread, if its pods are gone or silent, or if pods
 * send from the VIP. */
struct port {
    node_t table;   /* the number of its table of shares.  Without `rows`: the only node that sends from it, or 0 */
    __u64 paid_until; /* written by the program; see `is_within_rate` */
    __u32 rows;     /* the size of this table; 0 if the port is not spread */
    __u32 flags;    /* enum port_flag */
};

struct block_key {
    node_t table;
    __u32 rows;
    __u32 block;
};

/* A part of a table of shares.  The second node gets the flows of a row if the first is not ready. */
struct block {
    node_t first[ROWS_IN_BLOCK];
    node_t second[ROWS_IN_BLOCK];
};

/* Says that a node is in the table of shares of a sticky port. */
struct sharing_key {
    node_t table;
    node_t node;
};

/* The node that has each block of a VIP's source ports, or 0. */
struct senders {
    node_t of_block[PORT_BLOCKS];
};

struct peer_key {
    node_t node;
    __u32 link;
    __u32 unused;
};

/* Another node that is not dead, as it is reached from one LAN interface. */
struct peer {
    __u8 mac[6];
    __u8 answers;       /* 0 while it is silent */
    __u8 takes_new;     /* 1 if it may get its shares */
    __u64 first_test;   /* this and the next fields: written by the program while the speaker is away */
    __u64 last_test;
    __u64 unanswered;
};

/* The nodes that a search visits, in their order.  Unused places have 0. */
struct order {
    node_t nodes[MAX_ASKED];
    __u16 version; /* a hash of `nodes` */
    __u8 confirms; /* 1 if all nodes on this LAN know the signal CONFIRM */
    __u8 unused[5];
};

/* ----------------------------------------------------------------------------- written by the program */

/* The next speaker reads these two structures from pinned maps.  After a change, raise FORMAT in ../pins.py. */

struct flow_key {
    struct address client;
    struct address vip;
    __be16 client_port;
    __be16 vip_port;
    __u8 protocol;
    __u8 unused[3];
};

/* The last packet of a flow without an entry.  strays.h uses it, and the speaker reads which replies have arrived. */
struct arrival {
    __u32 interface;
    __u32 second;
    __u8 ttl;
    __u8 may_be_routed;
    __u8 is_icmp_error;
    __u8 tcp_flags;
};

enum flow_flag {
    FLOW_KNOWS_NEXT_BYTE = 1,
    FLOW_ANSWERED = 2, /* the program sees the server's packets; a network plugin may hide them */
    FLOW_CLIENT_FIN = 4,
    FLOW_SERVER_FIN = 8,
    FLOW_STALLED = 16, /* the server has not replied for longer than `connection_wait` */
    FLOW_ADOPTED = 32, /* comes from conntrack, and the program has seen none of its packets */
    FLOW_RARELY_ANSWERED = 64, /* UDP: a reply has come after the flow had stalled */
    FLOW_AFTER_SYN = 128,      /* only in `recent`: this node has seen only the SYN, and perhaps the SYN-ACK */
    FLOW_PROVISIONAL = 256,    /* UDP: a node that was silent may have had the flow first; see provisional.h */
    FLOW_COUNTED = 512,        /* `attempts` has its first packet, but no reply yet */
    FLOW_SAMPLED = 1024,       /* UDP: its next reply counts in `attempts` */
    FLOW_DIALOGUE = 2048,      /* UDP: its last reply came promptly, and not just at its start */
};

/* A flow that this node serves.  If `node` is not 0, the same bytes are a `struct lead` (leads.h). */
struct flow {
    node_t node;     /* 0 if this node serves the flow; otherwise the node that got its last packet */
    __u32 expires;   /* CLOCK_MONOTONIC in seconds */
    __u32 since;     /* UDP: the time of the first packet.  TCP: since then the server has not replied.
                      * With FLOW_AFTER_SYN: the sequence number of this node's SYN-ACK; 0 if it is unknown */
    __u32 next_byte; /* TCP: the sequence number that the server expects.  UDP: since then it has not replied */
    __u16 repeats;   /* TCP: how often the client has sent this byte in vain.  UDP: in how many seconds it has sent */
    __u16 flags;     /* enum flow_flag */
};

/* The only entry of the map `limits`.  Times are CLOCK_MONOTONIC in nanoseconds. */
struct limits {
    __u64 questions; /* this and the next three: see `is_within_rate` */
    __u64 udp_questions;
    __u64 handshakes;
    __u64 pings;
    __u64 flood_until; /* until then, `recent` may lack connections of this node */
    __u64 full_until;  /* until then, `connections` may lack some */
    __u64 sees_answers; /* 1 if any server's packet has passed the program */
    __u64 hides_until;  /* until then, a network plugin is known to hide some of them */
};

/* Each CPU has its own. */
struct counters {
    __u64 questions;
    __u64 not_asked;      /* searches that a limit of rate has ended */
    __u64 needed;         /* packets that have reached their flow only because of this program */
    __u64 added;          /* new entries of `connections` and `streams` */
    __u64 own_connections; /* this and the next: `struct traffic` for this node */
    __u64 own_packets;
    __u64 opening_full;   /* this and the next ones: flows that a table could not take */
    __u64 mine_full;
    __u64 closing_full;
    __u64 moved_full;
    __u64 streams_full;
    __u64 clients_full;
    __u64 fragments_full;
    __u64 rescued;        /* datagrams that a search has lost, and that a spare has replaced */
};

/* The clients of one port on this node.  attempts.h explains the terms.  The counters wrap around. */
struct attempts {
    __u32 attempts;
    __u32 replies;
    __u32 refusals;
    __u32 served_on_lan;  /* for clients in `subnets` */
    __u32 served_routed;  /* for all others */
    __u32 stalls_on_lan;
    __u32 stalls_routed;
    __u32 of_known_clients; /* their attempts; for UDP, their refusals */
};

/* With --balance: what this node has given to another one.  Each CPU has its own. */
struct traffic {
    __u64 connections;
    __u64 packets;
};
