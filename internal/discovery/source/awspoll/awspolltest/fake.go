package awspolltest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

// QueueURL is the URL of the Fake's queue.
const QueueURL = "http://aws.invalid/1/events"

// Fake serves SQS and EC2 in memory, so that it works in a synctest bubble. The EC2 instance i-N has
// the address 10.0.0.N, and other IDs do not exist. Tests add APIs with Intercept.
type Fake struct {
	*awstest.Proxy
	Queue chan string // message bodies, each delivered once
}

// NewFake returns a Fake with an empty queue.
func NewFake() *Fake {
	f := &Fake{Proxy: awstest.NewProxy(nil), Queue: make(chan string, 100)}
	f.Intercept("sqs:ReceiveMessage", func(w http.ResponseWriter, r *http.Request, _ awstest.Call) bool {
		var messages []any
		select {
		case body := <-f.Queue:
			messages = append(messages, map[string]string{"Body": body, "ReceiptHandle": "handle"})
		case <-time.After(20 * time.Second):
		case <-r.Context().Done():
		}
		return json.NewEncoder(w).Encode(map[string]any{"Messages": messages}) == nil
	})
	f.Intercept("sqs:DeleteMessageBatch", func(w http.ResponseWriter, _ *http.Request, _ awstest.Call) bool {
		fmt.Fprint(w, "{}")
		return true
	})
	f.Intercept("ec2:DescribeInstances", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
		form := call.Form()
		if form.Has("Filter.1.Value.201") {
			awstest.WriteError(w, r, "FilterLimitExceeded", "too many values")
			return true
		}
		fmt.Fprint(w, "<DescribeInstancesResponse><reservationSet><item><instancesSet>")
		for name := range form {
			if n, ok := strings.CutPrefix(form.Get(name), "i-"); ok {
				fmt.Fprintf(w, "<item><instanceId>i-%s</instanceId><privateIpAddress>10.0.0.%[1]s</privateIpAddress></item>", n)
			}
		}
		fmt.Fprint(w, "</instancesSet></item></reservationSet></DescribeInstancesResponse>")
		return true
	})
	return f
}

// LoadConfig replaces awspoll.Poller.LoadConfig.
func (f *Fake) LoadConfig(context.Context) (aws.Config, error) { return f.InMemoryConfig(), nil }
