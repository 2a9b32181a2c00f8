package cli

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

type exposeCmd struct {
	serviceArg
	Visibility  *string  `enum:"public,cluster-local" placeholder:"MODE" help:"public, or cluster-local for only the gateways' internal listener. Default: the current one, or public."`
	HostName    []string `sep:"none" placeholder:"HOST[/PATH]" help:"Additional host name, such as shop.example.com, shop.example.com/api or *.example.com. May be repeated. Replaces the list; an empty value clears it."`
	Concurrency *int32   `placeholder:"N" help:"Concurrent requests from each gateway to each instance. Default: 100."`

	RequestTimeout *time.Duration `placeholder:"DURATION" help:"Time limit for the first response byte, including queueing. Default: 60s."`

	Idempotent *bool  `help:"Declare requests of every HTTP method safe to retry."`
	TCPPort    *int32 `name:"tcp-port" placeholder:"PORT" help:"The gateways' port for a service whose protocol is tcp. Their --tcp-ports must include it."`
}

func (cmd *exposeCmd) Run(c *invocation, cl *client) error {
	result, err := changeFlags{}.edit(c, cl, ref{serviceKind, cmd.Name}, false, func(spec proto.Message) error {
		s := spec.(*fairleadv1.ServiceSettings)
		e := cmp.Or(s.Exposure, &fairleadv1.Exposure{})
		if s.Exposure = e; cmd.HostName != nil {
			e.HostNames = nonEmpty(cmd.HostName)
		}
		if cmd.Visibility != nil {
			e.ClusterLocal = *cmd.Visibility != "public"
		}
		if cmd.RequestTimeout != nil {
			e.RequestTimeout = durationpb.New(*cmd.RequestTimeout)
		}
		e.TcpPort = *cmp.Or(cmd.TCPPort, &e.TcpPort)
		e.Concurrency, e.Idempotent = *cmp.Or(cmd.Concurrency, &e.Concurrency), *cmp.Or(cmd.Idempotent, &e.Idempotent)
		return nil
	})
	if err != nil || !c.out.isTable() {
		return cmp.Or(err, requireGateways(result))
	}
	r, err := c.getResource(cl, ref{serviceKind, cmd.Name})
	if status := r.GetServiceStatus(); status.GetUrl() != "" {
		c.printURL(cl, operation{service: cmd.Name}, status)
	}
	return cmp.Or(err, requireGateways(result))
}

// serviceAccess is a message that describes how a service can be reached.
type serviceAccess interface {
	GetUrl() string // empty unless the service is public
	GetAccess() *fairleadv1.Condition
}

// urlText returns a table cell with a service's URL, or the reason why it has none.
func urlText(s serviceAccess) string {
	return cmp.Or(s.GetUrl(), map[alert.Reason]string{
		exposure.ReasonClusterLocal:     "(cluster-local)",
		exposure.ReasonCallerRestricted: "(restricted)",
		exposure.ReasonDefaultDeny:      "(denied by default)",
		exposure.ReasonTCP:              "(tcp)",
		exposure.ReasonPool:             "(pool)",
	}[alert.Reason(s.GetAccess().GetReason())], "-")
}
