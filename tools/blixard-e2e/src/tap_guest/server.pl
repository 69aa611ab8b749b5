# A web server that stands in for a guest on the cluster network. It handles Ethernet frames on the VM's tap, as a
# hypervisor and a guest kernel would, so it stops answering when the VM's unit stops.
#
# Usage: server.pl VERSION
#   GET /          returns "page VERSION ADDRESS"
#   GET /dns/NAME  returns the addresses that the cluster's DNS server has for NAME
# It also answers pings, and datagrams to any port with its page.
#
# TCP needs no state here: a request fits into one segment, and a retransmitted request is answered again.
use strict;
use warnings;

my ($version) = @ARGV;
my ($TUNSETIFF, $IFF_TAP_NO_PI) = (0x400454ca, 0x1002);
my ($FIN, $SYN, $PSH, $ACK) = (1, 2, 8, 16);
my ($ICMP, $TCP, $UDP) = (1, 6, 17);
my $MAC = "\x02\0\0\0\0\1";
my $GATEWAY = pack("C4", 10, 213, 0, 1);

open(my $tap, "+<:raw", "/dev/net/tun") or die "cannot open /dev/net/tun: $!";
my $interface = pack("Z16 s x22", "guest0", $IFF_TAP_NO_PI);
ioctl($tap, $TUNSETIFF, $interface) or die "cannot attach to guest0: $!";
my ($host_mac, $own, $queries, %waiting);

sub checksum {
    my $sum = unpack("%32n*", "$_[0]\0");
    $sum = ($sum & 0xffff) + ($sum >> 16) while $sum >> 16;
    return pack("n", ~$sum & 0xffff);
}

sub send_ip {
    my ($to, $protocol, $payload) = @_;
    my $header = pack("CCnnnCCna4a4", 0x45, 0, 20 + length $payload, 0, 0x4000, 64, $protocol, 0, $own, $to);
    substr($header, 10, 2) = checksum($header);
    syswrite($tap, "$host_mac$MAC\x08\x00$header$payload");
}

sub handle_tcp {
    my ($peer, $segment) = @_;
    my ($peer_port, $port, $sequence, $acknowledged, $offset, $flags) = unpack("nnNNCC", $segment);
    # For tests of a port that does not answer.
    return if $port == 81;
    my $data = substr($segment, ($offset >> 4) * 4);
    my $reply = sub {
        my ($own_sequence, $received, $own_flags, $text) = @_;
        my @numbers = ($own_sequence, ($sequence + $received) & 0xffffffff);
        my $out = pack("nnNNCCnnn", $port, $peer_port, @numbers, 0x50, $own_flags, 65535, 0, 0) . $text;
        substr($out, 16, 2) = checksum(pack("a4a4nn", $own, $peer, $TCP, length $out) . $out);
        send_ip($peer, $TCP, $out);
    };
    my $respond = sub { $reply->($acknowledged, length $data, $ACK | $PSH | $FIN, "HTTP/1.0 200 OK\r\n\r\n$_[0]\n") };
    if ($flags & $SYN) {
        $reply->($sequence, 1, $SYN | $ACK, "");
    } elsif ($data =~ m{^GET /dns/(\S+)}) {
        my $name = join("", map { pack("C/a", $_) } split(/\./, $1));
        my $id = ++$queries & 0xffff;
        $waiting{$id} = $respond;
        my $query = pack("n6", $id, 0x100, 1, 0, 0, 0) . $name . pack("xnn", 1, 1);
        send_ip($GATEWAY, $UDP, pack("n4", 5353, 53, 8 + length $query, 0) . $query);
    } elsif (length $data) {
        $respond->("page $version " . sprintf("%vd", $own));
    } elsif ($flags & $FIN) {
        $reply->($acknowledged, 1, $ACK, "");
    }
}

sub handle_dns {
    my ($message) = @_;
    my $respond = delete $waiting{unpack("n", $message)} or return;
    # An A record: its type, class, TTL and length, and then the address.
    $respond->(join(" ", sort map { sprintf("%vd", $_) } $message =~ /\0\x01\0\x01....\0\x04(....)/gs));
}

sub handle_udp {
    my ($peer, $datagram) = @_;
    my ($peer_port, $port, $message) = unpack("nn x4 a*", $datagram);
    return handle_dns($message) if $peer_port == 53;
    my $page = "page $version " . sprintf("%vd\n", $own);
    send_ip($peer, $UDP, pack("n4", $port, $peer_port, 8 + length $page, 0) . $page);
}

sub handle_icmp {
    my ($peer, $message) = @_;
    my ($type, $echo) = unpack("C x3 a*", $message);
    send_ip($peer, $ICMP, "\0\0" . checksum($echo) . $echo) if $type == 8;
}

while (sysread($tap, my $frame, 65536)) {
    ($host_mac, my $type, my $packet) = unpack("x6 a6 n a*", $frame);
    if ($type == 0x0806) {
        # The link has only this guest, so every ARP request is for its address.
        my ($operation, $sender, $target) = unpack("x6 n a10 x6 a4", $packet);
        next if $operation != 1;
        syswrite($tap, "$host_mac$MAC\x08\x06" . pack("nnCCn", 1, 0x0800, 6, 4, 2) . "$MAC$target$sender");
    } elsif ($type == 0x0800) {
        (my $length, my $protocol, my $peer, $own) = unpack("x2 n x5 C x2 a4 a4", $packet);
        my $payload = substr($packet, 20, $length - 20);
        handle_tcp($peer, $payload) if $protocol == $TCP;
        handle_udp($peer, $payload) if $protocol == $UDP;
        handle_icmp($peer, $payload) if $protocol == $ICMP;
    }
}
die "cannot read from the tap: $!";
