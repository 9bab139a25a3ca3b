use super::*;

fn result(name: &str, rate: u32, achieved: f64, p99_ms: Option<f64>) -> Measurement {
    let latency = |p50_ms| Percentiles {
        p50_ms: Some(p50_ms),
        p99_ms,
        distribution: vec![(0.5, Some(p50_ms)), (0.99, p99_ms)],
        ..Percentiles::default()
    };
    Measurement {
        name: name.to_string(),
        rate,
        acknowledged_per_s: achieved,
        ack: latency(1.0),
        end_to_end: Some(latency(2.0)),
        problems: Vec::from_iter(p99_ms.is_none().then(|| "rate not reached".to_string())),
        ..Measurement::default()
    }
}

#[test]
fn each_system_is_a_series_of_achieved_rates_that_keeps_its_failed_runs() {
    let systems = by_name(vec![
        result("b", 5000, 3000.0, None),
        result("a", 1000, 1000.0, Some(4.0)),
        result("b", 1000, 999.0, Some(9.0)),
    ]);
    let figures = figures::all(&systems);
    assert_eq!(figures[0].names, ["b", "a"]);
    let points = |figure: usize, panel: usize| {
        let series = figures[figure].panels[panel].series[0].iter();
        Vec::from_iter(series.map(|point| (point.x, point.ms, point.has_problems)))
    };
    assert_eq!(
        points(0, 1),
        [(999.0, Some(9.0), false), (3000.0, None, true)]
    );
    assert_eq!(
        [points(0, 0)[0].1, points(1, 0)[0].1],
        [Some(2.0), Some(1.0)]
    );
    assert_eq!(points(2, 1)[0], (2.0, Some(2.0), true));
}

#[test]
fn the_page_escapes_names_and_shows_a_run_without_any_throughput() {
    let systems = by_name(vec![result("<script>", 1000, 0.0, None)]);
    let page = page(&systems, &figures::all(&systems)).unwrap();
    assert_eq!(page.matches("<svg").count(), 3);
    assert!(!page.contains("<script"), "{page}");
    assert!(
        page.contains("<td>1,000<td>0<td>0.0<td>1.000<td>inf"),
        "{page}"
    );
    assert!(page.contains("rate not reached"), "{page}");
}
