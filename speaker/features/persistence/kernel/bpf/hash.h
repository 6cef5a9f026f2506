/* The flow hash with which --balance chooses a node: Bob Jenkins's lookup3 (public domain), with the seed 0.  Nodes
 * of all releases must compute the same hash. */
#pragma once

#include "maps.h"

#define ROTATE(value, bits) ((value) << (bits) | (value) >> (32 - (bits)))
#define MIX(x, y, z, bits) (x -= z, x ^= ROTATE(z, bits), z += y)
#define FINISH(x, y, bits) (x ^= y, x -= ROTATE(y, bits))

/* `count` must be a constant. */
static __always_inline __u32 hash_words(const __u32 *words, __u32 count)
{
    __u32 a, b, c;
    a = b = c = 0xDEADBEEF + 4 * count;
#pragma unroll
    for (; count > 3; count -= 3, words += 3) {
        a += words[0];
        b += words[1];
        c += words[2];
        MIX(a, b, c, 4);
        MIX(b, c, a, 6);
        MIX(c, a, b, 8);
        MIX(a, b, c, 16);
        MIX(b, c, a, 19);
        MIX(c, a, b, 4);
    }
    a += words[0];
    b += count > 1 ? words[1] : 0;
    c += count > 2 ? words[2] : 0;
    FINISH(c, b, 14);
    FINISH(a, c, 11);
    FINISH(b, a, 25);
    FINISH(c, b, 16);
    FINISH(a, c, 4);
    FINISH(b, a, 14);
    FINISH(c, b, 24);
    return c;
}

#define WORDS(address) (address).words[0], (address).words[1], (address).words[2], (address).words[3]
#define HASH(...) hash_words((const __u32[]){__VA_ARGS__}, sizeof((const __u32[]){__VA_ARGS__}) / sizeof(__u32))

/* A sticky hash leaves the ports out, so that all Services on the same nodes send a client to the same one. */
__noinline __u32 hash_flow(const struct flow_key *key, bool is_ipv6, bool is_sticky)
{
    if (!key)
        return 0;
    if (is_sticky)
        return is_ipv6 ? HASH(WORDS(key->client), WORDS(key->vip)) : HASH(key->client.words[3], key->vip.words[3]);
    if (is_ipv6)
        return HASH(WORDS(key->client), key->client_port, WORDS(key->vip), key->vip_port, key->protocol);
    return HASH(key->client.words[3], key->client_port, key->vip.words[3], key->vip_port, key->protocol);
}
