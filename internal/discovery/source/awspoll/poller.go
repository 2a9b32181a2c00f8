// Package awspoll contains what the ECS and Auto Scaling providers share: periodic listing, receiving
// events from SQS, parsing tags, and reporting instances.
package awspoll

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	sqstypes "github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	defaultInterval          = 10 * time.Second
	defaultIntervalWithQueue = 30 * time.Second
	minInterval              = time.Second
	maxInterval              = time.Hour

	// timeout limits a listing or a batch of events. The SDK's requests have no timeout of their own.
	timeout = 2 * time.Minute

	// The limits of ReceiveMessage.
	maxMessages    = 10
	maxWaitSeconds = 20
)

// Spec is the configuration that all AWS sources have.
type Spec interface {
	GetAws() *pb.AWSAccess
	GetQueueUrl() string
	GetInterval() *durationpb.Duration
}

// Handler reads one kind of AWS resource. List and HandleEvents may run concurrently.
type Handler interface {
	// List reports a complete listing, or returns an error and reports nothing.
	List(ctx context.Context) error
	// HandleEvents applies JSON events, which may be late, duplicated or unrelated. After an error,
	// they are delivered again. It is first called after List has succeeded.
	HandleEvents(ctx context.Context, events []json.RawMessage) error
}

// Poller runs a Handler.
type Poller struct {
	// LoadConfig returns the clients' configuration. Tests replace it.
	LoadConfig func(context.Context) (aws.Config, error)

	queueURL string
	interval time.Duration
	log      *slog.Logger
}

// New validates spec. It does not contact AWS.
func New(spec Spec, log *slog.Logger) (*Poller, error) {
	if err := awsconfig.Validate(spec.GetAws()); err != nil {
		return nil, err
	}
	p := &Poller{
		LoadConfig: func(ctx context.Context) (aws.Config, error) { return awsconfig.Load(ctx, spec.GetAws()) },
		queueURL:   spec.GetQueueUrl(), interval: defaultInterval, log: log,
	}
	if p.queueURL != "" {
		if u, err := url.Parse(p.queueURL); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, errcode.New(errcode.Invalid, "use the form https://sqs.REGION.amazonaws.com/ACCOUNT/NAME", "invalid queue URL %q", p.queueURL)
		}
		p.interval = defaultIntervalWithQueue
	}
	if d := spec.GetInterval().AsDuration(); d != 0 {
		if d < minInterval || d > maxInterval {
			return nil, errcode.New(errcode.Invalid, "use a duration from 1s to 1h", "interval %s is out of range", d)
		}
		p.interval = d
	}
	return p, nil
}

// MaxLag implements orchestrator.Provider.
func (p *Poller) MaxLag() time.Duration { return p.interval + timeout }

// Backoff returns the delays between the attempts of a failing call, in addition to the SDK's own.
func Backoff() retry.Backoff {
	return retry.Backoff{Initial: 2 * time.Second, Max: 30 * time.Second, Jitter: retry.EqualJitter}
}

// Poll creates a handler, and calls it until ctx ends.
func (p *Poller) Poll(ctx context.Context, r orchestrator.Reporter, newHandler func(aws.Config) Handler) {
	backoff := Backoff()
	cfg, err := p.LoadConfig(ctx)
	for ; err != nil; cfg, err = p.LoadConfig(ctx) {
		r.Fail(err)
		if !backoff.Sleep(ctx) {
			return
		}
	}
	h := newHandler(cfg)
	var receiver sync.WaitGroup
	defer receiver.Wait()
	startReceiver := sync.OnceFunc(func() {
		if p.queueURL != "" {
			receiver.Go(func() { p.receive(ctx, r, sqs.NewFromConfig(cfg), h) })
		}
	})
	for {
		listCtx, cancel := context.WithTimeout(ctx, timeout)
		err := h.List(listCtx)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			r.Fail(err)
			if !backoff.Sleep(ctx) {
				return
			}
			continue
		}
		backoff.Reset()
		startReceiver()
		select {
		case <-time.After(p.interval):
		case <-r.RelistRequested():
		case <-ctx.Done():
			return
		}
	}
}

// receive handles the queue's messages until ctx ends. A failure is a problem of the queue and not of
// the source, because listings continue.
func (p *Poller) receive(ctx context.Context, r orchestrator.Reporter, client *sqs.Client, h Handler) {
	backoff := Backoff()
	// After a failure, a short wait shows the recovery sooner.
	for wait := int32(maxWaitSeconds); ; {
		err := p.receiveBatch(ctx, client, h, wait)
		if ctx.Err() != nil {
			return
		}
		r.SetProblem("queue "+p.queueURL, err)
		if err == nil {
			wait = maxWaitSeconds
			backoff.Reset()
		} else if wait = 1; !backoff.Sleep(ctx) {
			return
		}
	}
}

func (p *Poller) receiveBatch(ctx context.Context, client *sqs.Client, h Handler, waitSeconds int32) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: &p.queueURL, MaxNumberOfMessages: maxMessages, WaitTimeSeconds: waitSeconds})
	if err != nil || len(out.Messages) == 0 {
		return awsconfig.Classify("sqs:ReceiveMessage", err)
	}
	var events []json.RawMessage
	var entries []sqstypes.DeleteMessageBatchRequestEntry
	for i, m := range out.Messages {
		if event, err := unwrap([]byte(aws.ToString(m.Body))); err != nil {
			p.log.Debug("discarding a message that is not a JSON object", "id", aws.ToString(m.MessageId), "error", err)
		} else {
			events = append(events, event)
		}
		entries = append(entries, sqstypes.DeleteMessageBatchRequestEntry{Id: aws.String(strconv.Itoa(i)), ReceiptHandle: m.ReceiptHandle})
	}
	if err := h.HandleEvents(ctx, events); err != nil {
		return err
	}
	// An entry that fails is delivered again, which is harmless.
	_, err = client.DeleteMessageBatch(ctx, &sqs.DeleteMessageBatchInput{QueueUrl: &p.queueURL, Entries: entries})
	return awsconfig.Classify("sqs:DeleteMessage", err)
}

// unwrap removes the envelopes that SNS and EventBridge put around an event.
func unwrap(body []byte) (json.RawMessage, error) {
	var envelope struct {
		Type, Message string
		Detail        json.RawMessage
	}
	switch err := json.Unmarshal(body, &envelope); {
	case err != nil:
		return nil, err
	case envelope.Type == "Notification":
		return unwrap([]byte(envelope.Message))
	case envelope.Detail != nil:
		return envelope.Detail, nil
	}
	return body, nil
}

// The tags with which a resource opts in to discovery.
const (
	ServiceTag = "fairlead.dev/service"
	PortTag    = "fairlead.dev/port"
)

// CheckService validates the value of ServiceTag.
func CheckService(value string) error {
	if err := naming.CheckServiceName(value); err != nil {
		return remote.Errorf(remote.Misconfigured, "use lower-case letters, digits and dashes", "invalid tag %s: %w", ServiceTag, err)
	}
	return nil
}

// ParsePort parses the value of PortTag as a number.
func ParsePort(value string) (int32, error) {
	port, err := strconv.ParseUint(value, 10, 16)
	if err == nil && port != 0 {
		return int32(port), nil
	}
	const remedy = "set the tag " + PortTag + " to the port on which the service listens"
	if value == "" {
		return 0, remote.Errorf(remote.Misconfigured, remedy, "the tag %s is missing", PortTag)
	}
	return 0, remote.Errorf(remote.Misconfigured, remedy, "invalid tag %s: %q is not a port", PortTag, value)
}
