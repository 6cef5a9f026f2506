/* Replies to ICMP echo requests for a VIP.  No kernel has the address, so none would. */
#pragma once

#include "send.h"

#define USUAL_TTL 64

static __always_inline bool may_answer_ping(struct frame *frame)
{
    const struct ip_header *ip = &frame->packet.ip;
    /* The reply would need other options or extension headers than the request. */
    if (ip->transport != ETH_HLEN + (frame->packet.is_ipv6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr)))
        return false;
    if (!(frame->vip->flags & VIP_PINGS)) {
        /* A client outside of `loadBalancerSourceRanges` must not learn that the Service exists. */
        struct ping_range client = {.bits = 256, .vip = ip->target, .client = ip->source};
        if (!(frame->vip->flags & VIP_PINGS_OF_SOME) || !bpf_map_lookup_elem(&ping_ranges, &client))
            return false;
    }
    return is_within_rate(&frame->limits->pings, &frame->settings->pings, frame->now);
}

/* Turns the request into its reply.  The order of the addresses changes no checksum. */
static __always_inline int answer_ping(struct frame *frame)
{
    struct __sk_buff *skb = frame->skb;
    const struct ip_header *ip = &frame->packet.ip;
    __u8 request = ICMP_PING, reply = ICMP_PONG;
    if (frame->packet.is_ipv6) {
        request = ICMP6_PING;
        reply = ICMP6_PONG;
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), &ip->target, sizeof(ip->target), 0);
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, daddr), &ip->source, sizeof(ip->source), 0);
    } else {
        __be32 addresses[] = {ip->target.words[3], ip->source.words[3]};
        bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, saddr), addresses, sizeof(addresses), 0);
    }
    bpf_skb_store_bytes(skb, ip->transport, &reply, sizeof(reply), 0);
    bpf_l4_csum_replace(skb, ip->transport + offsetof(struct icmp_header, checksum), bpf_htons(request << 8),
                        bpf_htons(reply << 8), sizeof(__be16));
    return send_to(frame, frame->ethernet.h_source, USUAL_TTL);
}
