package rpc

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Collector returns the metrics of calls, under the names that the alerts and dashboards for etcd use.
func (s *Server) Collector() prometheus.Collector {
	m := s.metrics
	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		for _, c := range []prometheus.Collector{m.started, m.handled, m.took, m.sent, m.received} {
			c.Collect(out)
		}
	})
}

type metrics struct {
	started, handled *prometheus.CounterVec
	took             *prometheus.HistogramVec
	sent, received   prometheus.Counter
	methods          map[string]*methodMetrics // by full name; immutable
}

// methodMetrics saves a successful call the search for its labels.
type methodMetrics struct {
	started, succeeded prometheus.Counter
	handled            *prometheus.CounterVec // by code
	took               func() prometheus.Observer
}

func newMetrics(services map[string]grpc.ServiceInfo) *metrics {
	labels := []string{"grpc_type", "grpc_service", "grpc_method"}
	m := &metrics{
		started:  prometheus.NewCounterVec(prometheus.CounterOpts{Name: "grpc_server_started_total", Help: "Calls that have begun."}, labels),
		handled:  prometheus.NewCounterVec(prometheus.CounterOpts{Name: "grpc_server_handled_total", Help: "Calls that have ended."}, append(labels, "grpc_code")),
		took:     prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "grpc_server_handling_seconds", Help: "Duration of a call."}, labels),
		sent:     prometheus.NewCounter(prometheus.CounterOpts{Name: "etcd_network_client_grpc_sent_bytes_total", Help: "Bytes sent to gRPC clients."}),
		received: prometheus.NewCounter(prometheus.CounterOpts{Name: "etcd_network_client_grpc_received_bytes_total", Help: "Bytes received from gRPC clients."}),
		methods:  map[string]*methodMetrics{},
	}
	kinds := map[[2]bool]string{{false, false}: "unary", {false, true}: "server_stream", {true, false}: "client_stream", {true, true}: "bidi_stream"}
	for service, info := range services {
		for _, method := range info.Methods {
			own := prometheus.Labels{"grpc_type": kinds[[2]bool{method.IsClientStream, method.IsServerStream}], "grpc_service": service, "grpc_method": method.Name}
			handled := m.handled.MustCurryWith(own)
			m.methods["/"+service+"/"+method.Name] = &methodMetrics{
				started: m.started.With(own), succeeded: handled.WithLabelValues(codes.OK.String()), handled: handled,
				took: sync.OnceValue(func() prometheus.Observer { return m.took.With(own) }), // most methods are never called
			}
		}
	}
	return m
}

// A measuredCall is a call that has begun.
type measuredCall struct {
	*methodMetrics
	began time.Time
}

func (m *metrics) begin(method string) measuredCall {
	call := measuredCall{m.methods[method], time.Now()}
	call.started.Inc()
	return call
}

// end counts the result of a call, and returns it.
func (c measuredCall) end(err error) error {
	c.took().Observe(time.Since(c.began).Seconds())
	if err == nil {
		c.succeeded.Inc()
	} else {
		c.handled.WithLabelValues(status.Code(err).String()).Inc()
	}
	return err
}
