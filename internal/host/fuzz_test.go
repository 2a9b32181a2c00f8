package host

import (
	"encoding/binary"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// idleHost returns a host that is not running, so it records commands but starts no processes.
func idleHost(t *testing.T) *Host {
	t.Helper()
	dir := t.TempDir()
	h, err := New(Config{
		Name: "alpha", Dir: filepath.Join(dir, "host"), PortDir: filepath.Join(dir, "ports"),
		DialControl: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.dir.Close)
	return h
}

// No command may crash the host or be accepted with an epoch below the highest one seen.
func FuzzHostCommands(f *testing.F) {
	epoch := &pb.Epoch{Incarnation: "i", Number: 2, Nonce: "n"}
	older := &pb.Epoch{Incarnation: "i", Number: 1, Nonce: "m"}
	assign := &pb.HostCommand_Assign{Assign: &pb.AssignCommand{Slot: "a-00001.0", Service: "a", Revision: "a-00001", Template: &pb.Template{Command: []string{"x"}}}}
	f.Add(encodeMessages(f, &pb.HostCommand{Id: "1", Epoch: epoch, Command: assign}, &pb.HostCommand{Id: "2", Epoch: older, Command: &pb.HostCommand_Stop{Stop: &pb.StopCommand{Slot: "a-00001.0"}}}))
	f.Add(encodeMessages(f, &pb.HostCommand{Epoch: epoch}, &pb.HostCommand{Command: assign}))
	f.Add(encodeMessages(f, &pb.HostCommand{Epoch: epoch, Command: &pb.HostCommand_Assign{Assign: &pb.AssignCommand{Slot: "../../x", Service: "a", Revision: "a"}}}))
	f.Fuzz(func(t *testing.T, inst []byte) {
		h := idleHost(t)
		var highest uint64 // within one incarnation
		forEachMessage(inst, func() *pb.HostCommand { return &pb.HostCommand{} }, func(c *pb.HostCommand) {
			if c.GetPrepare() != nil {
				return // needs a control plane to fetch artifacts from
			}
			err := h.control.execute(t.Context(), c)
			if e := c.GetEpoch(); e.GetIncarnation() == "i" {
				if err == nil && e.GetNumber() < highest {
					t.Fatalf("accepted a command with epoch %d after epoch %d", e.GetNumber(), highest)
				}
				if err == nil {
					highest = e.GetNumber()
				}
			} else if err == nil {
				highest = 0
			}
		})
	})
}

// forEachMessage decodes protobuf messages, each prefixed with a two-byte length.
func forEachMessage[M proto.Message](inst []byte, make func() M, handle func(M)) {
	for len(inst) >= 2 {
		n := min(int(binary.BigEndian.Uint16(inst)), len(inst)-2)
		m := make()
		if proto.Unmarshal(inst[2:2+n], m) == nil {
			handle(m)
		}
		inst = inst[2+n:]
	}
}

func encodeMessages(f *testing.F, messages ...proto.Message) []byte {
	var out []byte
	for _, m := range messages {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(b))), b...)
	}
	return out
}
