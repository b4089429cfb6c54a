package service

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	exporter "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/sdk/metric"

	"github.com/settlemq/settle/settleotel"
)

// telemetry returns the service's instrumentation and its Prometheus handler. To export traces,
// also set a TracerProvider.
func telemetry() (*settleotel.Telemetry, http.Handler, error) {
	registry := prometheus.NewRegistry()
	export, err := exporter.New(exporter.WithRegisterer(registry))
	if err != nil {
		return nil, nil, err
	}
	tel, err := settleotel.New(settleotel.Config{MeterProvider: metric.NewMeterProvider(metric.WithReader(export))})
	return tel, promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), err
}
