package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
)

type queueCmd struct {
	Publish queuePublishCmd `cmd:"" help:"Add tasks to a queue."`
	Tasks   queueTasksCmd   `cmd:"" help:"List unfinished and failed tasks, with their payloads and errors."`
	Requeue queueRequeueCmd `cmd:"" help:"Give failed tasks a new set of attempts."`
	Purge   queuePurgeCmd   `cmd:"" help:"Delete failed tasks, or all tasks."`
}

type queueArg struct {
	Name string `arg:"" help:"Name of the queue."`
}

type queuePublishCmd struct {
	queueArg
	Payload []string `sep:"none" xor:"input" placeholder:"JSON" help:"Payload of one task. May be repeated."`

	File string `short:"f" xor:"input" placeholder:"FILE" help:"Read a task from each JSON value in a file, usually one per line. Default: standard input."`

	IdempotencyKey string `placeholder:"KEY" help:"Do not publish the tasks again if the command is repeated with this key within 24 hours."`
}

// Run validates all input first. It then publishes it in batches, each of which is atomic.
func (cmd *queuePublishCmd) Run(c *invocation, cl *client) error {
	batches, err := cmd.readBatches(c)
	if err != nil {
		return err
	}
	total := &fairleadv1.PublishTasksResponse{Duplicate: true}
	for i, batch := range batches {
		req := &fairleadv1.PublishTasksRequest{Queue: cmd.Name, Payloads: batch, IdempotencyKey: cmd.IdempotencyKey}
		if i > 0 && cmd.IdempotencyKey != "" {
			req.IdempotencyKey += fmt.Sprintf("#%d", i)
		}
		if i == 0 && len(batches) > 1 {
			if err := cmd.checkRoom(c, cl, batches); err != nil {
				return err
			}
		}
		resp, err := cl.queues.PublishTasks(c.ctx, req)
		if err != nil && i > 0 {
			return errcode.New(errcode.Unknown, "to resume, publish the remaining tasks, or repeat the command if it has --idempotency-key",
				"published the first %d tasks, but not the rest: %s", total.GetCount(), apiError(err).Error())
		} else if err != nil {
			return apiError(err)
		}
		if i == 0 {
			total.FirstId = resp.GetFirstId()
		}
		total.Count += resp.GetCount()
		total.Duplicate = total.GetDuplicate() && resp.GetDuplicate()
	}
	return printMessage(c.out, total, func(m *fairleadv1.PublishTasksResponse) {
		what := fmt.Sprintf("%d tasks", m.GetCount())
		if m.GetCount() == 1 {
			what = fmt.Sprintf("task %d", m.GetFirstId())
		}
		if m.GetDuplicate() {
			c.out.line("already published %s to %s with this key", what, cmd.Name)
		} else {
			c.out.line("published %s to %s", what, cmd.Name)
		}
	})
}

// checkRoom rejects input that would fill the queue part of the way through. With an idempotency key
// some of it may be in the queue already, and the command can be repeated anyway.
func (cmd *queuePublishCmd) checkRoom(c *invocation, cl *client, batches [][]string) error {
	resp, err := cl.GetResource(c.ctx, &fairleadv1.GetResourceRequest{Kind: "Queue", Name: cmd.Name})
	if err != nil || cmd.IdempotencyKey != "" {
		return apiError(err)
	}
	limits, q, payloads := resp.GetResource().GetQueue(), resp.GetResource().GetQueueStatus(), slices.Concat(batches...)
	var size int64
	for _, p := range payloads {
		size += int64(len(p))
	}
	tasks := int64(limits.GetMaxTasks()) - q.GetReady() - q.GetLeased() - q.GetRetrying() - q.GetFailed()
	if room := limits.GetMaxBytes() - q.GetPayloadBytes(); int64(len(payloads)) > tasks || size > room {
		return errcode.New(errcode.Exhausted, "publish fewer tasks, or raise the limit with `fairlead set queue/"+cmd.Name+"`",
			"queue %s has room for %d tasks and %s, but the input has %d tasks and %s", cmd.Name, max(tasks,
				0), formatBytes(max(room, 0)), len(payloads), formatBytes(size))
	}
	return nil
}

func (cmd *queuePublishCmd) readBatches(c *invocation) (batches [][]string, err error) {
	payloads, err := cmd.readPayloads(c)
	size := 0
	for i, p := range payloads {
		if size += len(p); i == 0 || size > tasklimit.BatchBytes || len(batches[len(batches)-1]) == tasklimit.BatchTasks {
			batches, size = append(batches, nil), len(p)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], p)
	}
	return batches, err
}

// readPayloads returns the compact payloads from the flags, or else from the file or standard input.
func (cmd *queuePublishCmd) readPayloads(c *invocation) (payloads []string, _ error) {
	add := func(value []byte) error {
		payload, err := compactPayload(value)
		payloads = append(payloads, payload)
		return err
	}
	for i, value := range cmd.Payload {
		if err := add([]byte(value)); err != nil {
			return nil, errcode.New(errcode.Invalid, "", "--payload %d: %w", i+1, err)
		}
	}
	if len(payloads) > 0 {
		return payloads, nil
	}
	const hint = "use --payload JSON or --file FILE, or pipe JSON lines to this command"
	file := cmp.Or(cmd.File, "-")
	if c.wouldPrompt(file) {
		return nil, errcode.New(errcode.Invalid, hint, "no tasks specified")
	}
	content, err := c.readInput(file, userfile.MaxTaskBytes)
	if err == nil {
		err = userfile.JSONValues(fileLabel(file), content, add)
	}
	switch {
	case err != nil:
		return nil, err
	case len(payloads) == 0:
		return nil, errcode.New(errcode.Invalid, hint, "the input has no tasks")
	case len(payloads) == 1 && isListOfTasks(content, payloads[0]):
		return nil, userfile.Errorf(fileLabel(file), 1, "the file is one array, which would be one task; "+
			"for a task from each element, pipe it through `jq -c '.[]'`; for one task, write it on one line")
	}
	return payloads, nil
}

// isListOfTasks reports whether a file's only payload looks like an export of records: an array of objects, on several lines.
func isListOfTasks(content []byte, payload string) bool {
	return strings.HasPrefix(payload, "[{") && bytes.Count(bytes.TrimSpace(content), []byte("\n")) > 1
}

func compactPayload(value []byte) (string, error) {
	var compact bytes.Buffer
	switch err := json.Compact(&compact, value); {
	case err != nil:
		return "", fmt.Errorf(`invalid JSON: %w; write one value, such as '{"id": 1}' or '"text"'`, err)
	case !utf8.Valid(value):
		return "", errors.New("the payload is not UTF-8 text; convert it")
	case compact.Len() > tasklimit.PayloadBytes:
		return "", fmt.Errorf("the payload has %d bytes, and the limit is %d; store the data elsewhere, and publish a reference to it",
			compact.Len(), tasklimit.PayloadBytes)
	}
	return compact.String(), nil
}

type queueTasksCmd struct {
	queueArg
	State string `placeholder:"STATE" help:"List only ready, leased, retrying or failed tasks."`
	From  int64  `placeholder:"ID" help:"Start at this task."`
	Limit int32  `placeholder:"N" default:"100" help:"Maximum number of tasks, up to 1000."`
}

func (cmd *queueTasksCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListQueueTasksRequest{Queue: cmd.Name, State: cmd.State, FromId: cmd.From, Limit: cmd.Limit}
	return callAndPrint(c, cl.queues.ListQueueTasks, req, func(m *fairleadv1.ListQueueTasksResponse) {
		var rows [][]string
		shortened := false
		cell := func(text string) string {
			const width = 80
			runes := []rune(strings.Join(strings.Fields(text), " "))
			if len(runes) > width {
				runes, shortened = append(runes[:width-1], '…'), true
			}
			return orDash(string(runes))
		}
		for _, t := range m.GetTasks() {
			rows = append(rows, []string{
				fmt.Sprint(t.GetId()), t.GetState(), fmt.Sprint(t.GetAttempts()), formatTime(t.GetPublishedAt()), cell(t.GetPayload()), cell(t.GetLastError()),
			})
		}
		c.out.printTable("TASK STATE ATTEMPTS PUBLISHED PAYLOAD LAST-ERROR", rows)
		if shortened {
			c.out.line("For complete payloads and errors, add -o yaml.")
		}
		if m.GetNextId() != 0 {
			c.out.line("For more tasks, add --from %d.", m.GetNextId())
		}
	})
}

type queueRequeueCmd struct {
	queueArg
	Tasks []int64 `arg:"" optional:"" name:"task" help:"IDs of failed tasks. Default: all failed tasks."`
}

func (cmd *queueRequeueCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.RequeueTasksRequest{Queue: cmd.Name, Ids: cmd.Tasks}
	return callAndPrint(c, cl.queues.RequeueTasks, req, func(m *fairleadv1.RequeueTasksResponse) {
		c.out.line("requeued %s in %s", countText(m.GetCount(), "task"), cmd.Name)
	})
}

type queuePurgeCmd struct {
	queueArg
	Tasks  []int64 `arg:"" optional:"" name:"task" help:"IDs of failed tasks."`
	Failed bool    `xor:"scope" help:"Delete all failed tasks."`
	All    bool    `xor:"scope" help:"Delete all tasks, even those that are running."`
}

func (cmd *queuePurgeCmd) Run(c *invocation, cl *client) error {
	if (cmd.Failed || cmd.All) == (len(cmd.Tasks) > 0) {
		return errcode.New(errcode.Invalid, "", "specify the tasks to delete with one of --failed, --all or their IDs")
	}
	req := &fairleadv1.PurgeQueueRequest{Queue: cmd.Name, All: cmd.All, Ids: cmd.Tasks}
	return callAndPrint(c, cl.queues.PurgeQueue, req, func(m *fairleadv1.PurgeQueueResponse) {
		c.out.line("deleted %s from %s", countText(m.GetCount(), "task"), cmd.Name)
	})
}
