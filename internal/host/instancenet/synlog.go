package instancenet

import (
	"encoding/binary"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Numbers from linux/netfilter/nfnetlink_log.h.
const (
	logConfigMessage             = unix.NFNL_SUBSYS_ULOG<<8 | 1
	logConfigCommand, logBind    = 1, 1
	logConfigMode, logCopyPacket = 2, 2
	logAttributePayload          = 9
	logHeaderSize                = 4 // struct nfgenmsg
)

// synLogBuffer holds a burst of new connections, in bytes. Without root, the machine's net.core.rmem_max limits it.
const synLogBuffer = 4 << 20

// synLog receives the packets that the rules hold back.
type synLog struct{ conn *netlink.Conn }

// openSYNLog must run in the namespace.
func openSYNLog() (synLog, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return synLog{}, err
	}
	settings, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: logConfigCommand, Data: []byte{logBind}},
		{Type: logConfigMode, Data: []byte{0, 0, 0xff, 0xff, logCopyPacket, 0}}, // the whole packet
	})
	if err != nil {
		return synLog{}, err
	}
	header := binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, unix.NFNETLINK_V0}, synLogGroup)
	_, err = conn.Execute(netlink.Message{
		Header: netlink.Header{Type: logConfigMessage, Flags: netlink.Request | netlink.Acknowledge},
		Data:   append(header, settings...),
	})
	if err != nil {
		return synLog{}, fmt.Errorf("cannot use the kernel's nfnetlink_log: %w", err)
	}
	return synLog{conn}, conn.SetReadBuffer(synLogBuffer)
}

// each calls handle for every packet, and does not return.
func (l synLog) each(handle func(syn)) {
	for {
		messages, _ := l.conn.Receive() // after an overflow, the program sends the lost packets again
		for _, m := range messages {
			if s, ok := parseSYN(payloadOf(m)); ok {
				handle(s)
			}
		}
	}
}

func payloadOf(m netlink.Message) []byte {
	attributes, _ := netlink.UnmarshalAttributes(m.Data[min(logHeaderSize, len(m.Data)):])
	for _, a := range attributes {
		if a.Type == logAttributePayload {
			return a.Data
		}
	}
	return nil
}
