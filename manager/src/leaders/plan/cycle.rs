//! Finds a negative-cost cycle in a graph with the Bellman-Ford algorithm.

/// A directed edge with a cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) cost: i64,
    /// The index of the group whose leadership is transferred along this edge, if any.
    pub(super) carried: Option<usize>,
}

/// Returns a cycle with a negative total cost, if there is one. The result is deterministic for a
/// given edge order.
pub(super) fn negative_cycle(vertices: usize, edges: &[Edge]) -> Option<Vec<&Edge>> {
    // Start from every vertex at zero cost, because the cycle may be anywhere.
    let mut cost = vec![0; vertices];
    let mut before: Vec<Option<&Edge>> = vec![None; vertices];
    // Without a negative cycle, costs stop falling within one round per vertex.
    for _ in 0..=vertices {
        let mut cheaper = None;
        for edge in edges {
            let through = cost[edge.from] + edge.cost;
            if through < cost[edge.to] {
                cost[edge.to] = through;
                before[edge.to] = Some(edge);
                cheaper = Some(edge.to);
            }
        }
        // Walking back one step per vertex ends either on a cycle or at a start. This usually finds
        // a cycle long before the last round.
        let back = (0..vertices).try_fold(cheaper?, |at, _| Some(before[at]?.from));
        if let Some(end) = back {
            let mut cycle = Vec::new();
            let mut vertex = end;
            while let Some(edge) = before[vertex] {
                cycle.push(edge);
                vertex = edge.from;
                if vertex == end {
                    return Some(cycle);
                }
            }
        }
    }
    None
}
