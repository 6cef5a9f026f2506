/* A prefilter, like a Bloom filter, with which most frames need no look-up in a hash table.
 *
 * Such a look-up takes longer than all else that the program does with a frame.  An array of flags, indexed by a
 * hash of the address, tells at once that an address is certainly no VIP, or that none of its ports has lost its
 * pods. ../hints.py fills it.
 */
#pragma once

#include "maps.h"

#define GOLDEN_RATIO 0x9E3779B1

/* Returns the `enum hint_flag` of an address.  A flag that is set may belong to another address. */
static __always_inline __u8 find_hints(const struct address *address)
{
    const struct hints *all = only_entry(&hints);
    __u32 folded = address->words[0] ^ address->words[1] ^ address->words[2] ^ address->words[3];
    return all ? all->of_hash[folded * GOLDEN_RATIO >> (32 - HINT_BITS)] : 0;
}
