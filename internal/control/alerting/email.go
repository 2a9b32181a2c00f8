package alerting

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	netmail "net/mail"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/wneessen/go-mail"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

// The values of an email receiver's tls field.
const (
	tlsStart    = "starttls"
	tlsImplicit = "implicit"
	tlsNone     = "none"
)

const (
	submissionPort, implicitTLSPort = 587, 465

	// mailTimeout is longer than that of a request, because some servers delay their greeting on purpose.
	mailTimeout      = 30 * time.Second
	mailBatch        = 50
	mailSubjectLimit = 200
	mailTextLimit    = 10_000
	mailErrorLimit   = 300
)

var noEscapes = strings.NewReplacer()

// mailServer is where an email receiver connects, with the defaults applied.
type mailServer struct {
	host string
	port int
	tls  string
}

func parseMailServer(spec *pb.EmailReceiver) (mailServer, bool) {
	u, err := url.Parse("//" + spec.GetServer())
	if err != nil || u.Hostname() == "" || u.Host != spec.GetServer() || len(u.Host) > 260 {
		return mailServer{}, false
	}
	s := mailServer{u.Hostname(), submissionPort, spec.GetTls()}
	if s.tls == tlsImplicit {
		s.port = implicitTLSPort
	}
	if u.Port() != "" {
		s.port, _ = strconv.Atoi(u.Port()) // a number that is out of range fails below
	}
	if s.tls == "" && s.port == implicitTLSPort {
		s.tls = tlsImplicit
	}
	s.tls = cmp.Or(s.tls, tlsStart)
	return s, s.port > 0 && s.port <= 65535
}

func senderOf(spec *pb.EmailReceiver) string { return cmp.Or(spec.GetFrom(), spec.GetUsername()) }

func isMailAddress(text string) bool {
	_, err := netmail.ParseAddress(text)
	return err == nil && len(text) <= 320 && !strings.ContainsAny(text, "\r\n")
}

func validateEmail(spec *pb.EmailReceiver) error {
	server, valid := parseMailServer(spec)
	login := spec.GetUsername() + spec.GetPassword()
	switch {
	case len(spec.GetTo()) == 0 || len(spec.GetTo()) > maxURLs:
		return invalid("set email.to; for more people, use a mailing list", "an email receiver needs 1 to %d recipients", maxURLs)
	case !valid:
		return invalid("set email.server to HOST or HOST:PORT", "the SMTP server is missing or invalid")
	case server.tls != tlsStart && server.tls != tlsImplicit && server.tls != tlsNone:
		return invalid("use starttls, implicit or none", "invalid value of email.tls")
	case !isMailAddress(senderOf(spec)):
		return invalid("set email.from to an address such as fairlead@example.com", "the sender's address is missing or invalid")
	case (spec.GetUsername() == "") != (spec.GetPassword() == ""):
		return invalid("set both a user name and a password, or neither", "invalid authentication")
	case !isCredential(login):
		return invalid("use one line of up to 16 KiB", "invalid user name or password")
	case login != "" && server.tls == tlsNone:
		return invalid("set email.tls to starttls or implicit", "a password cannot be sent without TLS")
	}
	for i, to := range spec.GetTo() {
		if !isMailAddress(to) {
			return invalid("use an address such as oncall@example.com", "recipient %d is invalid", i+1)
		}
	}
	return nil
}

func newMail(from, to string, messages []message) (*mail.Msg, error) {
	m := mail.NewMsg(mail.WithNoDefaultUserAgent())
	if err := errors.Join(m.From(from), m.To(to)); err != nil {
		return nil, err
	}
	// A client would decode text that looks like an encoded word, which can hide a line break.
	m.Subject(fit(strings.ReplaceAll(summarize(messages), "=?", "= ?"), mailSubjectLimit, noEscapes))
	m.SetGenHeader("Auto-Submitted", "auto-generated") // no vacation replies
	var body strings.Builder
	for _, x := range messages {
		fmt.Fprintf(&body, "%s\n\n%s\n", fit(x.title, mailSubjectLimit, noEscapes), fit(x.text, mailTextLimit, noEscapes))
		if x.runbook != "" {
			fmt.Fprintf(&body, "Runbook: %s\n", x.runbook)
		}
		body.WriteString("\n")
	}
	m.SetBodyString(mail.TypeTextPlain, body.String())
	return m, nil
}

// sendMail sends one mail to one recipient, so that an address that is refused holds up no other.
func sendMail(ctx context.Context, spec *pb.AlertReceiverSpec, to string, messages []message) error {
	ctx, cancel := context.WithTimeout(ctx, mailTimeout)
	defer cancel()
	email := spec.GetEmail()
	m, err := newMail(senderOf(email), to, messages)
	if err != nil {
		return err
	}
	client, err := newMailClient(ctx, spec)
	if err != nil {
		return err
	}
	if err = client.DialWithContext(ctx); err == nil {
		err = client.Send(m)
		_ = client.Close() // a failure to say goodbye must not repeat the mail
	}
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errNoResponse
	}
	text := err.Error() // it quotes the server
	if email.GetPassword() != "" {
		text = strings.ReplaceAll(text, email.GetPassword(), "(hidden)")
	}
	return errors.New(fit(strings.Join(strings.Fields(printable(text)), " "), mailErrorLimit, noEscapes))
}

// newMailClient returns a client whose connection ends with ctx.
func newMailClient(ctx context.Context, spec *pb.AlertReceiverSpec) (*mail.Client, error) {
	email := spec.GetEmail()
	server, _ := parseMailServer(email) // it has been validated
	config := &tls.Config{ServerName: server.host, RootCAs: certPool(spec.GetCa())}
	dial := func(dialing context.Context, network, address string) (net.Conn, error) {
		conn, err := remote.Dialer{}.DialContext(dialing, network, address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		if server.tls == tlsImplicit {
			return tls.Client(conn, config), nil
		}
		return conn, nil
	}
	upgrade := mail.NoTLS
	if server.tls == tlsStart {
		upgrade = mail.TLSMandatory
	}
	options := []mail.Option{
		mail.WithPort(server.port), mail.WithTLSPolicy(upgrade), mail.WithTLSConfig(config), mail.WithDialContextFunc(dial),
		mail.WithTimeout(mailTimeout), mail.WithoutRset(),
	}
	if email.GetUsername() != "" {
		options = append(options, mail.WithUsername(email.GetUsername()), mail.WithPassword(email.GetPassword()),
			mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin, mail.SMTPAuthSCRAMSHA256, mail.SMTPAuthCramMD5))
	}
	return mail.NewClient(server.host, options...)
}
