package cli

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type auditCmd struct {
	List   auditListCmd   `cmd:"" help:"List changes, secret reads and denials, newest first."`
	Verify auditVerifyCmd `cmd:"" help:"Check the audit log for edited, missing and hidden segments; exit 1 if there are any."`
}

type auditListCmd struct {
	Service string    `placeholder:"NAME" help:"Only records of this service, job, queue or secret."`
	Actor   string    `placeholder:"NAME" help:"Only records of this actor: NAME or ROLE/NAME."`
	Since   sinceFlag `placeholder:"TIME" help:"Only records since this time: a duration such as 24h, or an RFC 3339 time."`
	Limit   int       `placeholder:"N" default:"100" help:"Maximum number of records; 0 for all."`
	Changes bool      `help:"Below the records, show what they changed in services and pools, as rollout history does."`
}

func (cmd *auditListCmd) Run(c *invocation, cl *client) error {
	if cmd.Limit < 0 {
		return errcode.New(errcode.Invalid, "use --limit 0 for all records", "--limit cannot be negative")
	}
	const pageSize = 1000
	req := &fairleadv1.ListAuditRecordsRequest{Service: cmd.Service, Actor: cmd.Actor, Since: cmd.Since.timestamp(time.Now()), Limit: pageSize}
	all := &fairleadv1.ListAuditRecordsResponse{}
	for more := true; more; more = req.PageToken != "" && (cmd.Limit == 0 || len(all.Records) < cmd.Limit) {
		if cmd.Limit > 0 {
			req.Limit = int32(min(cmd.Limit-len(all.Records), pageSize))
		}
		page, err := cl.audit.ListAuditRecords(c.ctx, req)
		if err != nil {
			return apiError(err)
		}
		all.Records, all.Problem = append(all.Records, page.GetRecords()...), cmp.Or(all.Problem, page.GetProblem())
		req.PageToken, all.NextPageToken = page.GetNextPageToken(), page.GetNextPageToken()
	}
	err := printMessage(c.out, all, func(m *fairleadv1.ListAuditRecordsResponse) {
		printAuditRecords(c.out, m.GetRecords())
		for _, r := range m.GetRecords() {
			if cmd.Changes && r.GetChange() != nil {
				printChange(c.out, r.GetService()+", ", r.GetChange())
			}
		}
		if m.GetNextPageToken() != "" {
			fmt.Fprintf(c.env.Stderr, "Showing the newest %d records. For more, raise --limit.\n", len(m.GetRecords()))
		}
	})
	if err == nil && all.Problem != nil {
		fmt.Fprintln(c.env.Stderr, all.Problem.GetMessage())
		fmt.Fprintln(c.env.Stderr, "The list is incomplete. To check the log, run: fairlead cluster audit verify")
		return exitError{ExitFailed}
	}
	return err
}

func printAuditRecords(p *printer, records []*fairleadv1.AuditRecord) {
	printList(p, "TIME ACTOR FROM ACTION OBJECT RESULT", "No audit records match.", records, func(r *fairleadv1.AuditRecord) []string {
		result := r.GetResult() + formatIfSet(" (%s)", r.GetReason())
		if r.GetCommitted() && r.GetResult() != "ok" {
			result += ", after a change"
		}
		if r.GetCount() > 1 {
			result += fmt.Sprintf(", %d times", r.GetCount())
		}
		object := r.GetObject()
		if !strings.HasPrefix(object, r.GetService()+"/") && !strings.HasSuffix(object, "/"+r.GetService()) {
			object = strings.Trim(r.GetService()+"/"+object, "/")
		}
		return []string{formatTime(r.GetTime()), r.GetActor(), orDash(r.GetAddress()), r.GetAction(), orDash(object), result}
	})
}

type auditVerifyCmd struct {
	Since sinceFlag `placeholder:"TIME" help:"Read only the segments with records since this time: a duration such as 30d, or an RFC 3339 time."`
}

func (cmd *auditVerifyCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.audit.VerifyAuditLog(c.ctx, &fairleadv1.VerifyAuditLogRequest{Since: cmd.Since.timestamp(time.Now())})
	if err != nil {
		return apiError(err)
	}
	return printOutcome(c.out, resp, exitIf(len(resp.GetProblems()) > 0, ExitFailed), func(m *fairleadv1.VerifyAuditLogResponse) {
		if len(m.GetProblems()) == 0 {
			c.out.line("The audit log is intact.")
		} else {
			c.out.line("%s", c.out.colorize(red, "The audit log is damaged."))
		}
		for _, p := range m.GetProblems() {
			c.out.line("  %s: %s", p.GetReason(), p.GetMessage())
		}
		c.out.line("Segments verified: %d\nRecords verified:  %d\nNot yet sealed:    %d\nHead:              %s",
			m.GetSegments(), m.GetRecords(), m.GetUnsealedRecords(), orDash(m.GetHead()))
		printMessages(c.out, "Note: ", m.GetNotes())
	})
}
