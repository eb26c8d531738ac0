package api

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// The kinds of errors of a [Client], of package deploy and of the client of package node. Test for them with [errors.Is].
var (
	// ErrNotFound means that the cluster lacks the named thing, such as a unit, a machine, an application or a secret.
	ErrNotFound = errkind.ErrNotFound
	// ErrConflict means that the present state of the cluster forbids the request. Read the state again before a retry.
	ErrConflict = errkind.ErrConflict
	// ErrUnavailable means that the server is unreachable or has no quorum, and that it is safe to repeat the call.
	// A write with an unknown outcome does not match it, unless the write is idempotent.
	ErrUnavailable = errkind.ErrUnavailable
)

// Error is an error response of the server.
type Error struct {
	Code int `json:"code"`
	// Message is the text for the user of fleetctl. Unlike the method Error, it may name a flag.
	Message string `json:"message"`
	// Reason tells programs more than Code. It may be empty. See [Error.Is].
	Reason string `json:"reason,omitempty"`
	// PlainMessage is Message without flags. It is empty if it is the same.
	PlainMessage string `json:"plainMessage,omitempty"`
}

// ReasonMachineNotFound is the Error.Reason for a machine that is unknown, or is down.
const ReasonMachineNotFound = "machine-not-found"

// The reasons for record.ErrStaleRelease and record.ErrDowngrade.
const reasonStaleRelease, reasonDowngrade = "stale-release", "downgrade"

// The reasons for ErrNotFound and ErrConflict on the routes that promise the code 400 for them.
const reasonNotFound, reasonConflict = "not-found", "conflict"

// Error returns the code and the message.
func (e *Error) Error() string { return e.Unwrap().Error() }

// Unwrap returns an error with the same text. It lets fleetctl print the text of fleet 1.0.
func (e *Error) Unwrap() error {
	if e.Message == "" {
		return flagtext.Errorf("{HTTP status|googleapi: got HTTP response code} %d", e.Code)
	}
	return flagtext.Errorf("{HTTP status|googleapi: Error} %d: {%[2]s|%[3]s}", e.Code, cmp.Or(e.PlainMessage, e.Message), e.Message)
}

// Is matches [ErrNotFound] and [ErrConflict], and [errors.ErrUnsupported] if the server lacks the route. An error with
// code 404 also matches record.ErrMachineNotFound if it is about a machine, and registry.ErrUnitNotFound otherwise.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrNotFound:
		return e.Reason == reasonNotFound || e.Code == http.StatusNotFound && !isUnknownRoute(e)
	case errors.ErrUnsupported:
		return isUnknownRoute(e)
	case ErrConflict:
		return e.Reason == reasonConflict || e.Code == http.StatusConflict
	case record.ErrMachineNotFound:
		return e.Reason == ReasonMachineNotFound
	case record.ErrStaleRelease:
		return e.Reason == reasonStaleRelease
	case record.ErrDowngrade:
		return e.Reason == reasonDowngrade
	case recordstore.ErrUnitNotFound:
		return e.Code == http.StatusNotFound && e.Reason != ReasonMachineNotFound
	}
	return false
}

// errorBody is the body of an error response.
type errorBody struct {
	Error struct {
		Code         int    `json:"code"`
		Message      string `json:"message"`
		Reason       string `json:"reason,omitempty"`
		PlainMessage string `json:"plainMessage,omitempty"`
	} `json:"error"`
}

func (e *Error) body() (b errorBody) {
	b.Error.Code = e.Code
	b.Error.Message = e.Message
	b.Error.Reason = e.Reason
	b.Error.PlainMessage = e.PlainMessage
	return b
}

func (b errorBody) decode() *Error {
	return &Error{Code: b.Error.Code, Message: b.Error.Message, Reason: b.Error.Reason, PlainMessage: b.Error.PlainMessage}
}

func failure(code int, message string) *Error { return &Error{Code: code, Message: message} }

// failureOf returns the response with the texts of an error, for fleetctl and for an importer.
func failureOf(code int, err error) *Error {
	e := failure(code, flagtext.Of(err))
	if plain := err.Error(); plain != e.Message {
		e.PlainMessage = plain
	}
	return e
}

// badRequest returns the response for an invalid argument.
func badRequest(err *record.InvalidError) *Error {
	e := failureOf(http.StatusBadRequest, err)
	switch {
	case errors.Is(err, ErrNotFound):
		e.Reason = reasonNotFound
	case errors.Is(err, ErrConflict):
		e.Reason = reasonConflict
	}
	return e
}
