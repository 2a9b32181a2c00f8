package condition

import "time"

// The conditions of identities.
var (
	TokenExpiring = identities.declare(declaration{
		Reason: "TokenExpiring", Severity: Warning, Pages: true, Subjects: "user", Runbook: "other-alerts",
		Text:    "A user's last token expires within 7 days, and was issued for at least 14.",
		Details: "`user`, `expires`",
		Advice:  "Run `fairlead auth token create USER`, or delete the user.",
	})
	CAExpiring = identities.declare(declaration{
		Reason: "CAExpiring", Severity: Warning, Pages: true, Runbook: "identity-certificate",
		Text:    "The root that signs expires within 90 days.",
		Details: "`expires`",
		Advice:  "Run `fairlead cluster ca rotate`.",
	})
	CARotationStuck = identities.declare(declaration{
		Reason: "CARotationStuck", Severity: Warning, Runbook: "identity-certificate",
		Text:    "A rotation has been `distributing` for 10 minutes, or `reissuing` for a day.",
		Details: "`phase`, `since`",
		Advice:  "Run `fairlead cluster ca status`.",
	})
	IdentityNotRenewed = identities.declare(declaration{
		Reason: "IdentityNotRenewed", Severity: Warning, Runbook: "identity-certificate",
		Text:    "The certificate of a role that joined with a token expires within 15 days, so its renewal is five days late.",
		Details: "`identities`, `expires`",
		Advice:  "Check the role's log, or revoke it if it no longer exists.",
	})
)

// The conditions of certificates.
var (
	CertificateIssuanceFailed = certificates.declare(declaration{
		Reason: "CertificateIssuanceFailed", Severity: Warning, Delay: 10 * time.Minute, Subjects: "host", Runbook: "https-certificate",
		Text:    "ACME has not produced a certificate for a host name.",
		Details: "`host`, `gateways`, `error`",
		Advice:  "Check its DNS record, and ports 80 and 443; for a wildcard, `--acme-dns-key`.",
	})
	CertificateRenewalFailed = certificates.declare(declaration{
		Reason: "CertificateRenewalFailed", Severity: Warning, Delay: 10 * time.Minute, Subjects: "host", Runbook: "https-certificate",
		Text:    "A valid certificate cannot be renewed or cached on disk.",
		Details: "`host`, `gateways`, `expires`, `error`",
		Advice:  "Correct the error before it expires.",
	})
	CertificateExpiring = certificates.declare(declaration{
		Reason: "CertificateExpiring", Severity: Warning, Pages: true, Subjects: "host", Runbook: "https-certificate",
		Text:    "A certificate file expires within 7 days.",
		Details: "`host`, `gateways`, `expires`",
		Advice:  "Replace the files.",
	})
	CertificateExpired = certificates.declare(declaration{
		Reason: "CertificateExpired", Severity: Critical, Pages: true, Subjects: "host", Runbook: "https-certificate",
		Text:    "A gateway serves an expired certificate.",
		Details: "`host`, `gateways`, `expires`",
		Advice:  "Replace the files, or correct the ACME error.",
	})
	CertificateReloadFailed = certificates.declare(declaration{
		Reason: "CertificateReloadFailed", Severity: Warning, Delay: time.Minute, Subjects: "gateway", Runbook: "https-certificate",
		Text:    "Changed files are invalid, so the previous certificate is still in use.",
		Details: "`gateway`, `error`",
		Advice:  "Correct the files before restarting the gateway.",
	})
)
