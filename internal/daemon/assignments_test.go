package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// hostClaim is an instance that host h1 offers or reports.
type hostClaim struct {
	fleet.Instance
	name, token string
	valid       bool
}

func hostClaims(t *testing.T, ca *identity.CA) []hostClaim {
	foreign, err := identity.OpenCA(tempDataDir(t), identity.CAOptions{})
	noError(t, err)
	defer foreign.Close()
	sign := func(a *identity.CA, host, slot string) string {
		payload, err := json.Marshal(fleet.Placement{
			Host: host, IP: "127.0.0.1", Service: "web", Revision: "web-00001", RevisionUID: "uid", Slot: slot,
		})
		noError(t, err)
		token, err := a.SignAssignment(payload)
		noError(t, err)
		return token
	}
	var claims []hostClaim
	add := func(name string, index int, edit func(*hostClaim)) {
		slot := fleet.SlotID("web-00001", index)
		c := hostClaim{name: name, token: sign(ca, "h1", slot), Instance: fleet.Instance{
			ID:      fleet.InstanceID(fmt.Sprintf("%016d", len(claims)), "h1", slot, "uid"),
			Service: "web", Revision: "web-00001", RevisionUID: "uid", Slot: slot, Address: "127.0.0.1:9",
		}}
		edit(&c)
		claims = append(claims, c)
	}
	add("assigned", 0, func(c *hostClaim) { c.valid = true })
	add("replacement", 0, func(c *hostClaim) { c.valid = true })
	add("second replacement", 0, func(c *hostClaim) { c.valid = true })
	add("fourth process in a slot", 0, func(*hostClaim) {})
	add("no token", 1, func(c *hostClaim) { c.token = "" })
	add("other CA", 2, func(c *hostClaim) { c.token = sign(foreign, "h1", c.Slot) })
	add("other host's token", 3, func(c *hostClaim) { c.token = sign(ca, "h2", c.Slot) })
	add("other host's ID", 4, func(c *hostClaim) { c.ID = fleet.InstanceID(c.ID, "h2", c.Slot, "uid") })
	add("other service", 5, func(c *hostClaim) { c.Service = "pay" })
	add("other revision", 6, func(c *hostClaim) { c.Revision = "web-00002" })
	add("wildcard revision UID", 7, func(c *hostClaim) { c.RevisionUID = "" })
	add("other slot", 8, func(c *hostClaim) { c.Slot = "web-00001.99" })
	add("other IP", 9, func(c *hostClaim) { c.Address = "127.0.0.2:9" })
	add("host name", 10, func(c *hostClaim) { c.Address = "localhost:9" })
	return claims
}

func TestHostClaims_AreCheckedAgainstAssignments(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	data := tempDataDir(t)
	ca, err := identity.OpenCA(data+"/ca", identity.CAOptions{})
	noError(t, err)
	claims := hostClaims(t, ca)
	keys, err := identity.OpenKeystore(tempDataDir(t))
	noError(t, err)
	csr, err := keys.NewCSR()
	noError(t, err)
	cert, err := ca.Sign(csr, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Host, Name: "h1"})
	noError(t, errors.Join(err, keys.Install(cert, ca.Bundle()), ca.Close()))
	dial := func(t *testing.T, address string, role identity.Role) *grpc.ClientConn {
		conn, err := grpc.NewClient(address, dialOptions(keys, role)...)
		noError(t, err)
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	check := func(t *testing.T, accepted func(id string) bool) {
		for _, c := range claims {
			if got := accepted(c.ID); got != c.valid {
				t.Errorf("%s: accepted = %v, want %v", c.name, got, c.valid)
			}
		}
	}

	control, api := startControl(t, data, anyPort)
	joining := options.Join{Name: "gw", Control: []string{api}, Token: createToken(t, data, "gateway")}
	gateway := run(t, gatewayRunner(joining), data)
	waitForOutput(t, data, " yes ", "get", "gateways")

	t.Run("reports", func(t *testing.T) {
		stream, err := pb.NewHostControlServiceClient(dial(t, api, identity.Control)).Attach(ctx)
		noError(t, err)
		hello := &pb.HostHello{Name: "h1", Zone: "a", Session: "1", Ip: "127.0.0.1"}
		noError(t, stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: hello}}))
		report := &pb.HostReport{Full: true}
		for _, c := range claims {
			report.Instances = append(report.Instances, &pb.InstanceReport{
				Id: c.ID, Service: c.Service, Revision: c.Revision, RevisionUid: c.RevisionUID, Slot: c.Slot,
				Address: c.Address, State: "live", AssignmentToken: c.token,
			})
		}
		noError(t, stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: report}}))
		var listed string
		noError(t, pollUntil(ctx, func() bool {
			_, listed, _ = fairlead(t, data, "instances", "web")
			return strings.Contains(listed, claims[0].ID)
		}))
		_, other, _ := fairlead(t, data, "instances", "pay")
		check(t, func(id string) bool { return strings.Contains(listed+other, id) })
	})

	noError(t, errors.Join(gateway.stop(), control.stop()))
	creditAddr := run(t, gatewayRunner(joining), data).waitFor(`gateway is up: .* hosts ([0-9.:]+)`)[1]

	t.Run("offers to a gateway restarted during an outage", func(t *testing.T) {
		client := pb.NewCreditServiceClient(dial(t, creditAddr, identity.Gateway))
		hello := &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: &pb.CreditHello{Host: "h1"}}}
		stream, err := client.Exchange(ctx)
		noError(t, err)
		noError(t, stream.Send(hello))
		for _, c := range claims {
			noError(t, stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
				Instance: c.ID, Service: c.Service, Revision: c.Revision, RevisionUid: c.RevisionUID, Slot: c.Slot,
				Group: c.Revision, Address: c.Address, Grant: 1, AssignmentToken: c.token,
			}}}))
		}
		noError(t, stream.CloseSend())
		for err == nil {
			_, err = stream.Recv()
		}
		// The next welcome lists the instances that the gateway accepted.
		stream, err = client.Exchange(ctx)
		noError(t, err)
		noError(t, stream.Send(hello))
		m, err := stream.Recv()
		noError(t, err)
		check(t, func(id string) bool {
			return slices.ContainsFunc(m.GetWelcome().GetBalances(), func(h *pb.CreditBalance) bool { return h.GetInstance() == id })
		})
	})

	t.Run("gateway name", func(t *testing.T) {
		for name, want := range map[string]error{"gw": nil, "other": credential.ErrWrongRole} {
			conn, err := net.Dial("tcp", creditAddr)
			noError(t, err)
			_, _, err = identity.NamedClientCredentials(keys, identity.Gateway, name).ClientHandshake(ctx, creditAddr, conn)
			conn.Close()
			if !errors.Is(err, want) {
				t.Errorf("dialling gateway %s: error = %v, want %v", name, err, want)
			}
		}
	})
}
