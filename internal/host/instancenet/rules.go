package instancenet

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// This file holds the nftables rules of a namespace. They only sort traffic: a packet that evades them reaches
// nothing, because the namespace has no way out.

const (
	// injectedMark is on the packets that this package sends.
	injectedMark = 0x464c
	// synLogGroup is the NFLOG group that receives the first packet of each connection to the outside.
	synLogGroup = 1
)

// clause is a condition or an action. A rule is a sequence of them.
type clause = []expr.Any

// rules returns the rules for each packet that arrives, in order. A packet that none accepts is dropped.
func (s stack) rules(cfg Config) (rules []clause) {
	add := func(clauses ...clause) { rules = append(rules, slices.Concat(clauses...)) }
	tcp, udp := hasProtocol(unix.IPPROTO_TCP), hasProtocol(unix.IPPROTO_UDP)

	add(tcp, opensNoConnection(), accept())
	add(hasMark(clientMark), accept()) // relaying a client back to the machine would make a loop
	add(tcp, hasMark(injectedMark), s.divert())
	add(hasMark(injectedMark), accept())
	if cfg.Names && s.family == ipv4 {
		add(tcp, s.isFor(ServiceNetwork), s.divert())
		add(tcp, s.isFor(netip.PrefixFrom(NameServer.Addr(), 32)), isForPort(NameServer.Port()), s.divert())
	}
	for _, local := range s.local {
		if cfg.Container {
			add(s.isFor(local), accept())
		} else {
			add(s.isFor(local), programHasSocket(), accept())
		}
	}
	add(tcp, holdBack())
	add(udp, s.divert())
	for _, local := range s.local { // such as ICMP
		add(s.isFor(local), accept())
	}
	return rules
}

// installRules must run in the namespace.
func installRules(cfg Config, stacks []stack) error {
	conn, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return fmt.Errorf("cannot use nftables: %w", err)
	}
	for _, s := range stacks {
		table := conn.AddTable(&nftables.Table{Name: "fairlead", Family: s.table})
		chain := conn.AddChain(&nftables.Chain{
			Name: "border", Table: table, Type: nftables.ChainTypeFilter, Policy: new(nftables.ChainPolicyDrop),
			Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityMangle,
		})
		for _, rule := range s.rules(cfg) {
			conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
		}
	}
	err = conn.Flush()
	go func() { _ = conn.CloseLasting() }() // the kernel may take tens of milliseconds for this
	if err != nil {
		return fmt.Errorf("cannot install nftables rules, which need the kernel's nft_tproxy, nft_socket and nft_log: %w", err)
	}
	return nil
}

// The registers in which clauses keep their values.
const first, second = 1, 2

func equals(value ...byte) *expr.Cmp {
	return &expr.Cmp{Op: expr.CmpOpEq, Register: first, Data: value}
}

func masked(mask ...byte) *expr.Bitwise {
	return &expr.Bitwise{SourceRegister: first, DestRegister: first, Len: uint32(len(mask)), Mask: mask, Xor: make([]byte, len(mask))}
}

func hasProtocol(number byte) clause {
	return clause{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: first}, equals(number)}
}

func hasMark(mark uint32) clause {
	return clause{&expr.Meta{Key: expr.MetaKeyMARK, Register: first}, equals(binary.NativeEndian.AppendUint32(nil, mark)...)}
}

func opensNoConnection() clause {
	return clause{
		&expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: tcpFlagsOffset, Len: 1, DestRegister: first},
		masked(tcpSYN | tcpACK),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: first, Data: []byte{tcpSYN}},
	}
}

func (f *family) isFor(destination netip.Prefix) clause {
	ip := destination.Addr()
	return clause{
		&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: f.destinationOffset, Len: uint32(ip.BitLen() / 8), DestRegister: first},
		masked(net.CIDRMask(destination.Bits(), ip.BitLen())...),
		equals(ip.AsSlice()...),
	}
}

func isForPort(port uint16) clause {
	return clause{
		&expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2, DestRegister: first},
		equals(binary.BigEndian.AppendUint16(nil, port)...),
	}
}

// programHasSocket holds if a socket other than the relay's would receive the packet.
func programHasSocket() clause {
	return clause{&expr.Socket{Key: expr.SocketKeyTransparent, Register: first}, equals(0)}
}

func accept() clause { return clause{&expr.Verdict{Kind: expr.VerdictAccept}} }

// divert delivers the packet to the relay's socket, with its addresses unchanged.
func (f *family) divert() clause {
	return append(clause{
		&expr.Immediate{Register: first, Data: f.relay.Addr().AsSlice()},
		&expr.Immediate{Register: second, Data: binary.BigEndian.AppendUint16(nil, f.relay.Port())},
		&expr.TProxy{Family: byte(f.table), TableFamily: byte(f.table), RegAddr: first, RegPort: second},
	}, accept()...)
}

// holdBack gives the packet to [synLog] instead of delivering it.
func holdBack() clause {
	return clause{
		&expr.Log{Key: 1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_QTHRESHOLD, Group: synLogGroup, QThreshold: 1},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}
